"""Attention kernels against NumPy: values, gradients, other derivatives, and every layout."""

import functools
import types

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from jax import lax

from jaxdist import Workers
from jaxdist.models import attention, blocked_attention, splash_attention
from jaxdist.models.attention import causal_attention, used

INTERPRETED = attention._Kernel.of(
    functools.partial(splash_attention.attend, interpret=True), typed=False
)
splash = functools.partial(attention._by_kernel, INTERPRETED)


@pytest.fixture
def small_blocks(monkeypatch):
    """Blocks of 4 in at most 2 spans, so that 9 tokens are a long sequence."""
    monkeypatch.setattr(blocked_attention, "BLOCK", 4)
    monkeypatch.setattr(blocked_attention, "SPANS", 2)


def problem(*batch, length, heads=4, key_heads=2, size=3):
    rng = np.random.default_rng(0)
    q, cotangent = rng.normal(size=(2, *batch, length, heads, size)).astype(np.float32)
    k, v = rng.normal(size=(2, *batch, length, key_heads, size)).astype(np.float32)
    segments = np.cumsum(rng.random((*batch, length)) < 2 / length, -1, dtype=np.int32)
    return q, k, v, segments, cotangent


def oracle(q, k, v, segments, cotangent):
    """The result and the three gradients, in float64."""
    group, size, length = q.shape[-2] // k.shape[-2], q.shape[-1], q.shape[-3]
    k, v = (np.repeat(x, group, -2) for x in (k, v))
    q, k, v, g = (np.swapaxes(x, -2, -3).astype(float) for x in (q, k, v, cotangent))
    seen = np.tri(length, dtype=bool)
    if segments is not None:
        seen = seen & (segments[..., None, :, None] == segments[..., None, None, :])
    p = np.where(seen, np.exp(q @ k.mT / size**0.5), 0)
    p /= p.sum(-1, keepdims=True)
    ds = p * (g @ v.mT - (p * (g @ v.mT)).sum(-1, keepdims=True)) / size**0.5
    out, dq, dk, dv = (np.swapaxes(x, -2, -3) for x in (p @ v, ds @ k, ds.mT @ q, p.mT @ g))
    return out, dq, *(x.reshape(*x.shape[:-2], -1, group, size).sum(-2) for x in (dk, dv))


def passes(attend, q, k, v, segments, cotangent):
    out, pull = jax.vjp(lambda *x: attend(*x, segments), q, k, v)
    return out, *pull(cotangent)


def assert_right(found, arrays, atol=2e-5):
    for one, want in zip(found, oracle(*arrays), strict=True):
        np.testing.assert_allclose(np.asarray(one, float), want, atol=atol)


@pytest.mark.parametrize(
    ("length", "segmented", "by"), [(3, True, "XLA"), (7, False, "blocked"), (11, True, "blocked")]
)
def test_value_and_gradient_on_a_cpu(small_blocks, length, segmented, by):
    q, k, v, segments, cotangent = problem(2, length=length)
    arrays = q, k, v, segments if segmented else None, cotangent
    program = jax.jit(functools.partial(passes, causal_attention)).lower(*arrays).compile()
    assert used(program.as_text()) == by
    assert_right(program(*arrays), arrays)


def test_long_sequences_hold_no_square_of_weights():
    x = jax.ShapeDtypeStruct((1, 4096, 1, 8), jnp.bfloat16)
    _, residuals = jax.eval_shape(blocked_attention.forward, x, x, x, None)
    assert sum(each.size for each in jax.tree.leaves(residuals)) == 4096 * (4 * 8 + 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("per_device", "inner", "batch", "heads", "key_heads"),
    [
        (2, {"fsdp": 2}, 3, 2, 1),
        (1, {"fsdp": 2, "tensor": 2}, 2, 6, 3),
        (1, {"tensor": 2}, 2, 3, 3),
    ],
    ids=["examples do not divide", "key heads do not divide", "heads do not divide"],
)
def test_layouts(small_blocks, per_device, inner, batch, heads, key_heads):
    devices = jax.devices()[:4]
    num = per_device * 4 // int(np.prod([*inner.values()]))
    arrays = problem(num, batch, length=4, heads=heads, key_heads=key_heads)
    workers = Workers.create(num, devices=devices, inner=inner)
    step = workers.spmd(lambda t, x: (t, passes(causal_attention, *x)))
    assert_right(step(0, arrays)[1], arrays)


@pytest.mark.slow
@pytest.mark.parametrize(("inner", "length"), [({}, 130), ({"tensor": 2}, 128)])
def test_splash_in_interpret_mode(inner, length):
    arrays = problem(2, 1, length=length, size=8)
    workers = Workers.create(2, devices=jax.devices()[: 4 if inner else 2], inner=inner)
    assert_right(workers.spmd(lambda t, x: (t, passes(splash, *x)))(0, arrays)[1], arrays)


@pytest.mark.slow
def test_an_opaque_kernel_has_every_derivative():
    """Inside a rematerialised scan, as in a model. JAX cannot differentiate a callback."""
    q, k, v, segments, direction = problem(1, length=5)
    like = lambda *xs: tuple(jax.ShapeDtypeStruct(x.shape, x.dtype) for x in xs)

    def by_numpy(part, shapes, *arrays):
        run = lambda *x: tuple(np.float32(y) for y in oracle(*map(np.asarray, x))[part])
        return jax.pure_callback(run, shapes, *arrays, vmap_method="sequential")

    opaque = attention._Kernel(
        lambda *x: (by_numpy(slice(1), like(x[0]), *x, x[0])[0], x),
        lambda x, cotangent: by_numpy(slice(1, 4), like(*x[:3]), *x, cotangent),
    )

    def derivatives(attend):
        layer = jax.checkpoint(lambda x, _: (jnp.sin(attend(x, k * x[:, :, :2], v, segments)), _))
        loss = lambda x: lax.scan(layer, x, length=2)[0].sum()
        along = lambda f: lambda x: jax.jvp(f, (x,), (direction,))[1]
        return (
            jax.vmap(along(jax.grad(loss)))(q[None]),
            jax.grad(lambda x: (jax.grad(lambda x: jax.vmap(loss)(x[None])[0])(x) ** 2).sum())(q),
            along(along(loss))(q),
        )

    found = jax.jit(lambda: derivatives(functools.partial(attention._by_kernel, opaque)))()
    for one, want in zip(found, jax.jit(lambda: derivatives(attention._plain))(), strict=True):
        np.testing.assert_allclose(one, want, rtol=1e-4, atol=1e-4)


@pytest.mark.parametrize(
    ("platform", "dtype", "size", "length", "segments", "by"),
    [
        ("tpu", "float32", 20, 300, True, "splash"),
        ("tpu", "float16", 64, 1024, False, "xla"),
        ("tpu", "bfloat16", 512, 1024, False, "xla"),
        ("gpu", "bfloat16", 64, 1024, True, "xla"),
    ],
)
def test_the_choice_of_a_kernel(platform, dtype, size, length, segments, by):
    device = types.SimpleNamespace(platform=platform, device_kind="NVIDIA H100")
    assert attention.implementation(device, dtype, size, length, segments) == by


def test_shapes_are_checked():
    q, k, v, segments, _ = problem(1, length=3, key_heads=3)
    with pytest.raises(ValueError, match=r"\[1, 3, 3, 3\].*where K divides N"):
        causal_attention(q, k, v)
    with pytest.raises(ValueError, match=r"shape \[3\]: expected integers of shape \[1, 3\]"):
        causal_attention(q, q, q, segments[0])
