"""A hand-written kernel that JAX can differentiate in every mode and to every order.

`jax.custom_vjp` has no forward mode, and an opaque backward pass has no derivative at all. Here
the kernel computes the value and the first reverse-mode derivative, which is all that training
needs. Every other derivative is that of a plain function with the same values.

Two primitives do this. `_value` passes on results that are already computed, and gives them their
derivative. `_tangent` is that derivative: it runs as the plain function's, and transposes to the
kernel's backward pass. Both take the operands (results, inputs, constants), where the constants
are not differentiated and include the kernel's residuals; `_tangent` takes the inputs' tangents
before them.
"""

import dataclasses
from collections.abc import Callable, Sequence
from typing import Any

import jax
from jax import lax
from jax.extend.core import Primitive
from jax.interpreters import ad, batching, mlir

Arrays = Sequence[jax.Array]


def device() -> Any:
    """The device, or a description of it, that the current trace is for."""
    if described := getattr(jax.sharding.get_abstract_mesh(), "abstract_device", None):
        return described
    chosen = jax.default_device.value
    return jax.local_devices(backend=chosen)[0] if isinstance(chosen, str | None) else chosen


def call_kernel(
    forward: Callable[..., tuple[jax.Array, Any]],
    backward: Callable[[Any, jax.Array], Arrays],
    plain: Callable[..., jax.Array],
    inputs: Arrays,
    constants: Any = None,
) -> jax.Array:
    """`plain(*inputs, constants)`, computed by a kernel.

    Args:
        forward: `forward(*inputs, constants) -> (result, residuals)`.
        backward: `backward(residuals, cotangent)` gives the cotangents of the inputs.
        plain: the same function in operations that JAX can differentiate.
        inputs: floating-point arrays.
        constants: a pytree that is not differentiated.
    """
    result, residuals = jax.jit(forward)(*lax.stop_gradient(inputs), constants)
    leaves, tree = jax.tree.flatten((constants, residuals))
    rule = _Rule(
        1,
        len(inputs),
        lambda inputs, leaves: [plain(*inputs, tree.unflatten(leaves)[0])],
        lambda cotangents, leaves: [*jax.jit(backward)(tree.unflatten(leaves)[1], *cotangents)],
    )
    return _value.bind(result, *inputs, *leaves, rule=rule)[0]


@dataclasses.dataclass(frozen=True)
class _Rule:
    """How to differentiate some results.

    Attributes:
        results: their number.
        inputs: the number of inputs.
        plain: `plain(inputs, constants) -> results`, all lists.
        backward: `backward(cotangents, constants)` gives the inputs' cotangents; None to transpose
            `plain` instead.
    """

    results: int
    inputs: int
    plain: Callable[[Any, Any], Any]
    backward: Callable[[Any, Any], Any] | None = None

    def split(self, operands: Sequence[Any]) -> tuple[list[Any], list[Any], list[Any]]:
        """The results, the inputs and the constants."""
        a, b = self.results, self.results + self.inputs
        return [*operands[:a]], [*operands[a:b]], [*operands[b:]]


def _results(*operands: Any, rule: _Rule) -> list[Any]:
    return rule.split(operands)[0]


def _plain_tangent(*operands: Any, rule: _Rule) -> list[jax.Array]:
    tangents, (_, inputs, constants) = operands[: rule.inputs], rule.split(operands[rule.inputs :])
    return jax.jvp(lambda inputs: rule.plain(inputs, constants), (inputs,), ([*tangents],))[1]


def _value_jvp(primals: Any, tangents: Any, *, rule: _Rule) -> tuple[Any, Any]:
    tangents = [ad.instantiate_zeros(each) for each in rule.split(tangents)[1]]
    derivative: Any = _plain_tangent if rule.backward is None else _tangent.bind
    return _value.bind(*primals, rule=rule), derivative(*tangents, *primals, rule=rule)


def _tangent_jvp(primals: Any, tangents: Any, *, rule: _Rule) -> tuple[Any, Any]:
    tangents = tuple(map(ad.instantiate_zeros, tangents))
    derivative = jax.jvp(lambda *x: _plain_tangent(*x, rule=rule), tuple(primals), tangents)[1]
    return _tangent.bind(*primals, rule=rule), derivative


def _tangent_transpose(cotangents: Any, *operands: Any, rule: _Rule) -> list[Any]:
    assert rule.backward is not None
    count, cotangents = rule.inputs, [*map(ad.instantiate_zeros, cotangents)]
    _, inputs, constants = rule.split(operands[count:])

    def plain(both: list[Any], constants: list[Any]) -> list[Any]:
        return jax.vjp(lambda x: rule.plain(x, constants), both[:count])[1](both[count:])[0]

    found = rule.backward(lax.stop_gradient(cotangents), constants)
    of_gradient = _Rule(count, count + rule.results, plain)
    found = _value.bind(*found, *inputs, *cotangents, *constants, rule=of_gradient)
    found = [
        x if ad.is_undefined_primal(t) else None for x, t in zip(found, operands, strict=False)
    ]
    return found + [None] * (len(operands) - count)


def _batcher(primitive: Primitive) -> Callable[..., Any]:
    """Maps over all operands but the constants, which are mapped only if they have the axis."""

    def batched(operands: Any, axes: Any, *, rule: _Rule) -> tuple[Any, Any]:
        size = next(x.shape[a] for x, a in zip(operands, axes, strict=True) if a is not None)
        count = rule.results + rule.inputs * (2 if primitive is _tangent else 1)
        first = [batching.bdim_at_front(operands[i], axes[i], size) for i in range(count)]
        mapped = lambda fn: fn and jax.vmap(fn, (0, [*axes[count:]]))
        rule = dataclasses.replace(rule, plain=mapped(rule.plain), backward=mapped(rule.backward))
        return primitive.bind(*first, *operands[count:], rule=rule), [0] * rule.results

    return batched


def _primitive(name: str, run: Callable[..., Any], abstract: Any, jvp: Any) -> Primitive:
    primitive = Primitive(name)
    primitive.multiple_results = True
    primitive.def_impl(run)
    primitive.def_abstract_eval(abstract)
    mlir.register_lowering(primitive, mlir.lower_fun(run, multiple_results=True))
    ad.primitive_jvps[primitive] = jvp
    batching.primitive_batchers[primitive] = _batcher(primitive)
    return primitive


_value = _primitive("kernel_value", _results, _results, _value_jvp)
_tangent = _primitive(
    "kernel_tangent",
    _plain_tangent,
    lambda *operands, rule: _results(*operands[rule.inputs :], rule=rule),
    _tangent_jvp,
)
ad.primitive_transposes[_tangent] = _tangent_transpose
