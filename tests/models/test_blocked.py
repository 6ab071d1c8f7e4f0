"""Convolutions a few examples at a time, against sums over the window in float64."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from jax import lax
from jax.sharding import NamedSharding
from jax.sharding import PartitionSpec as P

from jaxdist import Workers
from jaxdist.models.convolution import convolve

CASES = {  # x, kernel, strides, padding
    "wide, a rest": ((35, 9, 13, 32), (3, 3, 32, 48), (1, 1), ((1, 1), (1, 1))),
    "narrow, a rest": ((67, 32, 30, 2), (5, 4, 2, 6), (1, 1), ((0, 2), (1, 0))),
    "strides, pixels unused": ((19, 24, 32, 24), (3, 3, 24, 16), (2, 3), ((0, 0), (1, 1))),
    "narrow, strides": ((9, 70, 128, 3), (7, 7, 3, 16), (2, 2), ((3, 3), (3, 3))),
}


def arguments(case):
    *shapes, strides, padding = CASES[case]
    rng = np.random.default_rng(0)
    layer = lambda x, kernel: convolve(x, kernel, strides, padding)
    return layer, *(rng.normal(size=shape).astype(np.float32) for shape in shapes)


def gradients(layer):
    return jax.grad(lambda *both: jnp.square(layer(*both)).sum() / 2, (0, 1))


def oracle(x, kernel, strides, padding):
    """The output y, and the gradients of |y|^2 / 2."""
    padded = np.pad(x.astype(float), ((0, 0), *padding, (0, 0)))
    h, w = np.subtract(padded.shape[1:3], kernel.shape[:2]) + 1
    seen = lambda a, i, j: a[:, i : i + h : strides[0], j : j + w : strides[1]]
    window = [*np.ndindex(kernel.shape[:2])]
    y = sum(seen(padded, *at) @ kernel[at] for at in window)
    dx, dkernel = np.zeros(padded.shape), np.zeros(kernel.shape)
    for at in window:
        seen(dx, *at)[...] += y @ kernel[at].T
        dkernel[at] = np.tensordot(seen(padded, *at), y, [(0, 1, 2)] * 2)
    (top, _), (left, _) = padding
    return y, dx[:, top : top + x.shape[1], left : left + x.shape[2]], dkernel


def close(ours, theirs):
    for a, b in zip(ours, theirs, strict=True):
        np.testing.assert_allclose(a, b, rtol=0, atol=1e-5 * np.abs(b).max())


@pytest.mark.parametrize("case", CASES)
def test_values_and_gradients(case):
    layer, x, kernel = arguments(case)
    lowered = jax.jit(lambda *both: (layer(*both), *gradients(layer)(*both))).lower(x, kernel)
    assert lowered.as_text().count("stablehlo.while") >= 1
    close(lowered.compile()(x, kernel), oracle(x, kernel, *CASES[case][2:]))


def test_hessian_products():
    ours, *both = arguments("wide, a rest")
    layout = "NHWC", "HWIO", "NHWC"
    theirs = lambda *both: lax.conv_general_dilated(*both, (1, 1), "SAME", None, None, layout)
    product = lambda layer: jax.jit(lambda *a: jax.jvp(gradients(layer), a, (*map(jnp.cos, a),))[1])
    close(product(ours)(*both), product(theirs)(*both))


@pytest.mark.parametrize("inner", [{}, {"fsdp": 2}])
def test_blocks_are_for_workers_of_one_device(inner):
    layer, *both = arguments("wide, a rest")
    workers = Workers.create(2, devices=jax.devices()[: 4 if inner else 2], inner=inner)
    program = workers.spmd(lambda shared, *both: (shared, gradients(layer)(*both)))
    stacked = [np.stack([x, x]) for x in both]
    assert program.lower(0, *stacked).as_text().count("stablehlo.while") == (0 if inner else 3)
    close([x[1] for x in program(0, *stacked)[1]], oracle(*both, *CASES["wide, a rest"][2:])[1:])


def test_examples_on_several_devices_stay_there():
    layer, x, kernel = arguments("wide, a rest")
    split = NamedSharding(jax.sharding.Mesh(jax.devices()[:2], ("data",)), P("data"))
    program = jax.jit(layer).lower(jax.device_put(x[:34], split), kernel).compile()
    assert "all-gather" not in program.as_text()
    assert program.output_shardings.is_equivalent_to(split, 4)


def test_symbolic_sizes_and_explicit_axes():
    layer, x, kernel = arguments("wide, a rest")
    any_batch = jax.ShapeDtypeStruct(jax.export.symbolic_shape("b, 9, 13, 32"), x.dtype)
    exported = jax.export.export(jax.jit(layer))(any_batch, kernel).call(x, kernel)
    with jax.set_mesh(jax.make_mesh((1,), ("data",), (jax.sharding.AxisType.Explicit,))):
        explicit = jax.jit(layer)(jax.device_put(x, P("data")), kernel)
    close([exported, explicit], [layer(x, kernel)] * 2)


@pytest.mark.parametrize("platform", ["tpu", "cuda"])
def test_accelerators_have_no_blocks(platform):
    layer, *both = arguments("wide, a rest")
    lowered = jax.jit(gradients(layer)).trace(*both).lower(lowering_platforms=(platform,))
    assert "stablehlo.while" not in lowered.as_text()
