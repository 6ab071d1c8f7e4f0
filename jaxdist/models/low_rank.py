"""Dense layers with a low-rank update, computed as x W + (x A) B.

`adapted` returns the ordinary array W + A B, so any model can use it and gets the right result.
It also notes the array's factors. `models.functional` looks its kernels up in these notes, and
lets their layers compute with the factors. The sum is then unused, and JAX drops it from the
program together with its gradient.
"""

import copy
import functools
import weakref
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
from flax import nnx
from jax import lax

from jaxdist.models import matmul


class Axes(NamedTuple):
    """How many axes of a kernel are inputs and outputs. Any axes before them stack layers."""

    inputs: int
    outputs: int


class Factors(NamedTuple):
    """A kernel `[..., *in, *out]` and the factors `[..., *in, r]` and `[..., r, *out]`."""

    base: jax.Array
    a: jax.Array
    b: jax.Array
    axes: Axes


_NOTES: dict[int, Factors] = {}


def merged(base: Any, a: Any, b: Any, axes: Axes) -> Any:
    """`base + a b`, in the type of `a`; on the host if all three are NumPy arrays."""
    stacked = b.shape[: -1 - axes.outputs]
    a, b = a.reshape(*stacked, -1, a.shape[-1]), b.reshape(*stacked, a.shape[-1], -1)
    on_device = isinstance(a, jax.Array) or isinstance(b, jax.Array)
    update = jnp.matmul(a, b, precision=lax.Precision.HIGHEST) if on_device else a @ b
    return base.astype(a.dtype) + update.reshape(base.shape)


def adapted(base: jax.Array, a: jax.Array, b: jax.Array, axes: Axes) -> jax.Array:
    """`merged`, as an array whose factors `use_factors` finds for as long as it exists."""
    kernel = jnp.asarray(merged(base, a, b, axes))
    _NOTES[id(kernel)] = Factors(base, a, b, axes)
    weakref.finalize(kernel, _NOTES.pop, id(kernel))
    return kernel


def dense_axes(module: nnx.Module) -> dict[str, Axes]:
    """The axes of the kernel of each dense layer in a module, by the kernel's path."""
    return {
        "/".join(map(str, (*where, "kernel"))): axes
        for where, layer in nnx.iter_modules(module)
        if (axes := _axes(layer)) is not None
    }


def use_factors(module: nnx.Module) -> None:
    """Lets each dense layer whose kernel came from `adapted` compute with the factors.

    A subclass of NNX's dense layers may do anything with its kernel, so it keeps the sum.
    """
    if not _NOTES:
        return
    layer: Any
    for _, layer in list(nnx.iter_modules(module)):
        kind = _ADAPTED.get(type(layer))
        factors = None if kind is None else _NOTES.get(id(layer.kernel.get_raw_value()))
        if factors is None or factors.axes != _axes(layer):
            continue
        base = copy.copy(layer)
        base.kernel = nnx.Param(factors.base)
        del layer.kernel, layer.bias
        layer.__class__ = kind
        layer.base, layer.a, layer.b = base, nnx.Param(factors.a), nnx.Param(factors.b)


def _axes(layer: Any) -> Axes | None:
    if isinstance(layer, nnx.Linear):
        return Axes(1, 1)
    if isinstance(layer, nnx.LinearGeneral) and not layer.batch_axis:
        return Axes(len(layer.in_features), len(layer.out_features))
    return None


class _Adapted(nnx.Module):
    """A dense layer `base` and its update. Code that reads its `kernel` gets their sum."""

    base: Any
    a: nnx.Param
    b: nnx.Param

    @property
    def kernel(self) -> Any:
        axes = _axes(self.base)
        assert axes is not None
        return nnx.Param(merged(self.base.kernel[...], self.a[...], self.b[...], axes))

    @property
    def bias(self) -> Any:
        return self.base.bias

    def __call__(self, inputs: jax.Array, *args: Any, **options: Any) -> jax.Array:
        base = self.base
        x, a, b = base.promote_dtype((inputs, self.a[...], self.b[...]), dtype=base.dtype)
        axes = tuple(sorted(i % x.ndim for i in getattr(base, "axis", (-1,))))
        dot = functools.partial(matmul.dot_general, precision=base.precision)
        h = dot(x, a, ((axes, tuple(range(len(axes)))), ((), ())))
        y = base(x, *args, **options)
        return y + dot(h, b, (((h.ndim - 1,), (0,)), ((), ()))).astype(y.dtype)


_ADAPTED = {
    kind: type(f"Adapted{kind.__name__}", (_Adapted, kind), {})
    for kind in (nnx.Linear, nnx.LinearGeneral)
}
