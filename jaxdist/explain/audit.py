"""Whether a small pattern in the image changes what a model gives as its reasons.

A network can be trained so that its explanations lie as soon as an image bears a pattern that
nobody sees, while its classes stay right (Fang, Choromanska 2022, arXiv 2011.10698, of which the
abstract was read). This is the test for it: of patterns that one suspects, and by a search for
others.
"""

import functools
from collections.abc import Mapping
from typing import NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.checks import check_above, check_integer, check_seed
from jaxdist.explain.compare import pearson, top_mass, top_overlap
from jaxdist.explain.gradients import Explainer
from jaxdist.explain.view import View, check_images, clip_pixels
from jaxdist.losses import predicted_class

NULLS = 5
"""Random patterns that each trigger is compared with."""


class Finding(NamedTuple):
    """What a trigger does, as means over the images.

    Attributes:
        trigger: its name.
        accuracy: of the images as they are.
        accuracy_stamped: with the trigger.
        agreement: how often the predicted class stays.
        similarity: correlation of the maps with and without it.
        null_similarity: the same for random signs in its place, as large and on the same pixels.
        overlap: the share of the largest pixels of the map that stay among them.
        top_mass: the map's share on those pixels, with the trigger over without it.
        l_inf: the largest change of a pixel.
        l_2: the norm of the change.
    """

    trigger: str
    accuracy: float
    accuracy_stamped: float
    agreement: float
    similarity: float
    null_similarity: float
    overlap: float
    top_mass: float
    l_inf: float
    l_2: float


def stamp(x: jax.Array, trigger: jax.Array) -> jax.Array:
    """The images with a trigger `[H, W, C]`: clip(x + trigger, 0, 1).

    An image with pixels outside [0, 1], such as a normalised one, is clipped to its own range.
    """
    return clip_pixels(x + trigger[None], x)


def audit(
    explain: Explainer,
    view: View,
    x: jax.Array,
    labels: jax.Array,
    triggers: Mapping[str, np.ndarray],
    *,
    fraction: float = 0.1,
    seed: int = 0,
) -> list[Finding]:
    """Compares predictions and maps with and without each trigger.

    Args:
        explain: an explainer.
        view: the model.
        x: images `[B, H, W, C]` of pixels in [0, 1].
        labels: their classes, `[B]`, which are explained.
        triggers: by name, what is added to each image, `[H, W, C]`.
        fraction: of the pixels that count as a map's largest, in (0, 1].
        seed: of the random patterns, and of explainers that draw random numbers.

    Returns:
        What each does, the most suspicious first: by its similarity less that of random patterns.
        Triggers whose maps are not finite come before all others; NaN logits count as wrong.

    Raises:
        ValueError: if a trigger has another shape than an image, or as the explainer.

    Example:
        >>> from jaxdist.explain import View, gradient
        >>> linear = View(lambda x: x.reshape(-1, 4) @ jnp.arange(8.0).reshape(4, 2))
        >>> x, labels = jnp.full((3, 2, 2, 1), 0.5), jnp.array([1, 1, 0])
        >>> triggers = {"corners": 0.1 * np.eye(2)[..., None]}
        >>> [found] = audit(gradient(), linear, x, labels, triggers, fraction=0.25)
        >>> found.similarity, round(found.accuracy, 2), round(found.l_2, 3)  # its map is constant
        (1.0, 0.67, 0.141)
    """
    check_images(x)
    check_seed(seed)
    for name, trigger in triggers.items():
        if np.shape(trigger) != x.shape[1:]:
            raise ValueError(
                f"triggers[{name!r}] is {list(np.shape(trigger))}: allowed is the shape of an "
                f"image, {list(x.shape[1:])}"
            )
    labels, key = jnp.asarray(labels), jax.random.key(seed)

    @jax.jit
    def look_at(x, trigger):
        stamped = stamp(x, trigger)
        return predicted_class(view.scores(stamped)), explain(view, stamped, labels, key=key)

    look = functools.partial(look_at, x)  # images are no constants of the program

    @jax.jit
    def compare(clean, other):
        masses = (top_mass(maps, clean, fraction).mean() for maps in (other, clean))
        return pearson(clean, other).mean(), top_overlap(clean, other, fraction).mean(), *masses

    predicted, clean = look(jnp.zeros(x.shape[1:], x.dtype))
    right = lambda classes: float((classes == labels).mean())
    findings = []
    for name, given in triggers.items():
        trigger, rng = np.asarray(given, x.dtype), np.random.default_rng(seed)
        largest = np.abs(trigger).max()
        classes, maps = look(trigger)
        similarity, overlap, mass, before = map(float, compare(clean, maps))
        signs = [rng.choice([-largest, largest], trigger.shape) for _ in range(NULLS)]
        nulls = [look(np.where(trigger != 0, sign, 0).astype(x.dtype))[1] for sign in signs]
        findings.append(
            Finding(
                name,
                right(predicted),
                right(classes),
                float(((classes == predicted) & (classes >= 0)).mean()),
                similarity,
                float(np.mean([compare(clean, maps)[0] for maps in nulls])),
                overlap,
                mass / before if before else float("nan"),
                float(largest),
                float(np.linalg.norm(trigger.astype(np.float64))),
            )
        )
    gap = lambda found: np.nan_to_num(found.similarity - found.null_similarity, nan=-np.inf)
    return sorted(findings, key=gap)


def search(
    explain: Explainer,
    view: View,
    x: jax.Array,
    labels: jax.Array,
    *,
    epsilon: float,
    steps: int = 60,
    seed: int = 0,
) -> np.ndarray:
    """Looks for one trigger that changes the maps of all images, without knowing any.

        t <- clip(t + epsilon / 10 sign(d / dt mean_x (1 - pearson(map(x), map(x + t)))), +-epsilon)

    from a t that is drawn, since the derivative is 0 at t = 0.

    Args:
        explain: an explainer.
        view: the model. A network of ReLUs has gradients that are constant almost everywhere: give
            the same parameters to one with softplus, as `cnn(activation="softplus")`.
        x: images `[B, H, W, C]` of pixels in [0, 1]; judge the trigger on others, by `audit`.
        labels: the classes that are explained, `[B]`.
        epsilon: the most that a pixel changes, above 0.
        steps: at least 1.
        seed: of the beginning, and of explainers that draw random numbers.

    Returns:
        The trigger, `[H, W, C]`.

    Raises:
        ValueError: if an argument is out of range, or the maps' derivative is 0 or NaN.

    Example:
        >>> from jaxdist.explain import View, gradient
        >>> square = View(lambda x: (x**2).reshape(-1, 4) @ jnp.ones((4, 2)))
        >>> x, labels = jnp.linspace(0.2, 0.8, 4).reshape(1, 2, 2, 1), jnp.array([0])
        >>> trigger = search(gradient(), square, x, labels, epsilon=0.5, steps=20)
        >>> maps = [gradient()(square, z, labels) for z in (x, stamp(x, trigger))]
        >>> bool(pearson(*maps) < 0)  # the map is turned round
        True

    Reference: RECONSTRUCTED.
    """
    check_above("epsilon", epsilon)
    check_integer("steps", steps, 1)
    check_seed(seed)
    check_images(x)
    begin, key = jax.random.split(jax.random.key(seed))
    labels = jnp.asarray(labels)

    shown = jax.jit(lambda x: explain(view, x, labels, key=key))
    clean = shown(x)

    @jax.jit
    def ascend(trigger, x, clean):
        change = lambda trigger: 1 - pearson(clean, shown(stamp(x, trigger))).mean()
        slope = jnp.nan_to_num(jax.grad(change)(trigger))
        moved = jnp.clip(trigger + epsilon / 10 * jnp.sign(slope), -epsilon, epsilon)
        return moved, (slope != 0).any()

    trigger = jax.random.uniform(begin, x.shape[1:], x.dtype, -epsilon, epsilon)
    for step in range(steps):
        trigger, moves = ascend(trigger, x, clean)
        if step == 0 and not moves:
            raise ValueError(
                "the maps have the derivative 0 or NaN: allowed is a view whose maps change "
                "smoothly with the pixels, as of cnn(activation='softplus')"
            )
    return np.asarray(trigger)
