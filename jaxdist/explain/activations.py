"""Explanations by the feature maps of a convolutional network."""

import jax

from jaxdist.explain.compare import unit
from jaxdist.explain.gradients import Explainer
from jaxdist.explain.view import View, check_images, of_labels
from jaxdist.losses.logits import widened


def grad_cam() -> Explainer:
    """The deepest feature maps h, each weighted by what it does for the class (Grad-CAM).

        map = relu(sum_c w_c h_c),  w_c = mean over the positions of d z_y / d h_c

    enlarged to the image, bilinearly.

    Raises:
        ValueError: by the explainer, if the model has no stages, or as `gradient`.

    Example:
        >>> import jax.numpy as jnp
        >>> head = jnp.array([[0.5, 0.0], [-2.0, 1.0]])
        >>> finish = lambda h: h.sum((1, 2)) @ head
        >>> x = jnp.array([[[1.0, 1.0], [2.0, 0.0]], [[3.0, 0.0], [4.0, -1.0]]])[None]
        >>> view = View(finish, lambda x: (x,), finish)  # its input is its only feature map
        >>> grad_cam()(view, x, jnp.array([0])).tolist()
        [[[0.0, 1.0], [1.5, 4.0]]]

    Reference: Selvaraju et al. 2017 (arXiv 1610.02391), from memory.
    """

    def explain(view, x, labels, *, key=None):
        h = _stages("grad_cam", view, x)[-1]
        weights = jax.grad(lambda h: of_labels(view.finish(h), labels).sum())(h)
        found = jax.nn.relu((widened(weights).mean((1, 2), keepdims=True) * h).sum(-1))
        return jax.image.resize(found, x.shape[:3], "bilinear")

    return explain


def visual_back_prop() -> Explainer:
    """Where the feature maps of all depths are large together (VisualBackProp).

        V_L = mean_c h_L,  V_l = enlarged(V_{l+1}) mean_c h_l,  map = unit(enlarged(V_1))

    enlarged by repeating each value, and brought to [0, 1] in the end. It takes no gradient, and
    the class counts for nothing.

    Raises:
        ValueError: by the explainer, if the model has no stages, or x are no images.

    Example:
        >>> import jax.numpy as jnp
        >>> maps = jnp.arange(16.0).reshape(1, 4, 4, 1), jnp.arange(1.0, 5.0).reshape(1, 2, 2, 1)
        >>> explain = visual_back_prop()
        >>> found = explain(View(None, lambda x: maps), jnp.ones((1, 4, 4, 1)), jnp.array([0]))
        >>> [[round(float(value), 3) for value in row] for row in found[0, ::3]]
        [[0.0, 0.017, 0.067, 0.1], [0.6, 0.65, 0.933, 1.0]]

    Reference: Bojarski et al. 2018 (arXiv 1611.05418), as others describe it: where windows overlap
    the paper's transposed convolution adds up what here is repeated.
    """

    def explain(view, x, labels, *, key=None):
        shallower = [widened(h).mean(-1) for h in _stages("visual_back_prop", view, x)]
        found = shallower.pop()
        for h in reversed(shallower):
            found = jax.image.resize(found, h.shape, "nearest") * h
        return unit(jax.image.resize(found, x.shape[:3], "nearest"))

    return explain


def _stages(name: str, view: View, x: jax.Array) -> tuple[jax.Array, ...]:
    check_images(x)
    if view.stages is None:
        raise ValueError(
            f"view.stages=None: allowed for {name} are models with feature maps, as the "
            f"convolutional ones of jaxdist.models"
        )
    return view.stages(x)
