"""Winograd's convolution and the gradient of strided layers, against `lax.conv_general_dilated`."""

import jax
import numpy as np
import pytest
from jax import lax

from jaxdist.models import blocked, convolution, winograd
from tests.models.test_convolution import NUMBERS, close

RANDOM = np.random.default_rng(0)


def normal(*shape):
    return RANDOM.standard_normal(shape, np.float32)


@pytest.mark.parametrize(
    ("stride", "padding", "image", "used"),
    [
        (1, [(1, 1), (1, 1)], (8, 12), ["convolution", "convolution", "kernel_gradient"]),
        (2, [(1, 1), (0, 1)], (7, 8), ["upsampling"]),
    ],
)
def test_values_and_gradients(stride, padding, image, used, monkeypatch):
    monkeypatch.setattr(convolution, "CACHED", 0)
    monkeypatch.setattr(winograd, "PIXELS", 200)  # two examples in a block, and one left over
    calls = []

    def spy(module, name):
        function = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *args: calls.append(name) or function(*args))

    spy(winograd, "convolution"), spy(winograd, "kernel_gradient"), spy(blocked, "upsampling")
    x, kernel = normal(3, *image, 16), normal(3, 3, 16, 17)

    def everything(conv, x, kernel):
        layer = lambda *both: conv(*both, (stride, stride), padding, dimension_numbers=NUMBERS)
        y, transpose = jax.vjp(layer, x, kernel)
        return y, transpose(np.cos(np.arange(y.size, dtype=np.float32)).reshape(y.shape))

    convolutions = convolution.convolve_fast, lax.conv_general_dilated
    close(*(jax.jit(everything, static_argnums=0)(conv, x, kernel) for conv in convolutions))
    assert sorted(calls) == used


def test_other_layers_keep_the_direct_convolution(monkeypatch):
    monkeypatch.setattr(convolution, "CACHED", 0)
    monkeypatch.setattr(winograd, "applies", lambda *shapes: pytest.fail("Winograd was considered"))
    layer = lambda x, kernel: convolution.convolve(x, kernel, (1, 1), "SAME")
    jax.jit(layer).lower(normal(1, 8, 8, 16), normal(3, 3, 16, 16))
