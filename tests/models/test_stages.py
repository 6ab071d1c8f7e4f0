"""Feature maps of the networks for images, and what follows the deepest."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist.models import MODELS
from tests.models.shallow import shallow

KEY = jax.random.key(0)
MAPS = {  # the input's shape, options, and the shapes of the maps
    "cnn": ((8, 8, 1), {"features": (2, 3), "hidden": 4}, [(8, 8, 2), (4, 4, 3)]),
    "resnet20": ((8, 8, 1), {"width": 2}, [(8, 8, 2), (4, 4, 4), (2, 2, 8)]),
    "resnet18": ((8, 8, 3), {"width": 2}, [(8, 8, 2), (4, 4, 4), (2, 2, 8), (1, 1, 16)]),
    "resnet50": ((32, 32, 3), {"width": 2}, [(8, 8, 8), (4, 4, 16), (2, 2, 32), (1, 1, 64)]),
    "vgg16": (
        (32, 32, 3),
        {"width": 2},
        [(32, 32, 2), (16, 16, 4), (8, 8, 8), (4, 4, 16), (2, 2, 16)],
    ),
    "wide_resnet": (
        (8, 8, 1),
        {"depth": 10, "width": 1, "isqrt_cov": 3},
        [(8, 8, 16), (4, 4, 32), (2, 2, 64)],
    ),
}


def model_of(name):
    shape, options, _ = MAPS[name]
    return MODELS[name](shape, 10, **options), jnp.ones((2, *shape))


def test_every_model_for_images_has_maps():
    """But for LeNet-5, whose maps do not cover the image, and the U-Net, which gives masks."""
    image = (16, 16, 1)
    without = {"mlp": (4,), "tsm": (2, *image), "lenet5": image, "unet": image}
    without |= dict.fromkeys(("transformer", "llama", "bert"), (4,))
    assert without.keys() == MODELS.keys() - MAPS.keys()
    for name, shape in without.items():
        model = MODELS[name](shape, 3)
        assert (model.stages, model.finish) == (None, None)


@pytest.mark.slow
@pytest.mark.parametrize("name", MAPS)
def test_the_maps_and_what_follows_them_are_the_whole_network(name, monkeypatch):
    """The same program to the letter, so the same numbers bit by bit."""
    shallow(monkeypatch)
    model, x = model_of(name)
    params, state = jax.eval_shape(model.init, KEY)
    shapes = []

    def logits(params, state, x):
        return model.apply(params, state, x, False)[0]

    whole = jax.jit(logits).lower(params, state, x).as_text()

    def logits(params, state, x):
        maps = model.stages(params, state, x)
        shapes.extend(h.shape[1:] for h in maps)
        return model.finish(params, state, maps[-1])

    assert jax.jit(logits).lower(params, state, x).as_text() == whole
    assert shapes == MAPS[name][2]


@pytest.mark.slow
def test_maps_are_what_the_relu_gives():
    model, x = model_of("cnn")
    params, state = model.init(KEY)
    x = x * jax.random.uniform(KEY, x.shape)
    maps = model.stages(params, state, x)
    assert all((np.asarray(h) >= 0).all() and (np.asarray(h) == 0).any() for h in maps)
    found = model.finish(params, state, maps[-1])
    np.testing.assert_array_equal(found, model.apply(params, state, x, False)[0])


@pytest.mark.slow
def test_a_smooth_cnn_has_the_same_parameters_and_nearly_the_same_scores():
    sizes = MAPS["cnn"][1]
    plain, x = model_of("cnn")
    smooth = MODELS["cnn"]((8, 8, 1), 10, activation="softplus", sharpness=500.0, **sizes)
    params, _ = plain.init(KEY)
    found = smooth.apply(params, {}, x, False)[0]
    np.testing.assert_allclose(found, plain.apply(params, {}, x, False)[0], atol=0.02)
    mean = MODELS["cnn"]((8, 8, 1), 10, pooling="mean", **sizes)
    np.testing.assert_allclose(  # equal pixels have an equal mean and maximum, but at the border
        mean.stages(params, {}, x)[0][:, 2:6, 2:6], plain.stages(params, {}, x)[0][:, 2:6, 2:6]
    )
    for wrong in ({"sharpness": 2.0}, {"activation": "tanh"}, {"pooling": "min"}):
        with pytest.raises(ValueError, match=next(iter(wrong))):
            MODELS["cnn"]((8, 8, 1), 10, **wrong)
