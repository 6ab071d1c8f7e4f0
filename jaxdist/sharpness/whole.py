"""The loss on a whole data set, its derivatives, and how a measure of them is compiled."""

import dataclasses
import functools
import math
from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist.checks import check_choice
from jaxdist.sharpness.balance import balance_scales
from jaxdist.sharpness.derivatives import jacobian_product
from jaxdist.sharpness.leaves import Fixed, hold, measured, split
from jaxdist.sharpness.problem import Batch, Data, Measured, Params, Problem
from jaxdist.trees import is_real, wide

Balanced = bool | Callable[[Params], Params]
Operator = Callable[[Params], Params]

CURVATURES = ("hessian", "ggn")


class Whole:
    """A loss on a whole data set, around parameters in float32 or wider.

    Every mean over the data is one scan over the batches, in which each example counts the same.

    Attributes:
        loss: `loss(params, batch) -> scalar`.
        params: where the measure is taken.
        stacks: the data, a list of stacks `[N, B, ...]`.
    """

    def __init__(self, loss: Callable, params: Params, data: Data):
        self.loss, self.params, self.stacks = loss, params, _stacks(data)
        shape = jax.eval_shape(loss, params, _first(self.stacks[0]))
        if getattr(shape, "shape", None) != ():
            raise ValueError(f"loss gives {shape}: allowed is a scalar, a mean over the batch")

    @property
    def num_examples(self) -> int:
        """Examples in the data, all batches together."""
        return sum(math.prod(_sizes(stack)) for stack in self.stacks)

    def mean(self, fn: Callable[[Batch], Any]) -> Any:
        """The mean over all examples of `fn(batch)`, itself a mean over a batch's examples."""
        total = None
        for stack in self.stacks:
            num, size = _sizes(stack)
            if num == 1:  # XLA's convolutions on CPU are slow inside loops
                value = wide(fn(_first(stack)))
            else:
                zeros = jax.tree.map(jnp.zeros_like, jax.eval_shape(fn, _first(stack)))
                add = lambda total, batch: (jax.tree.map(jnp.add, total, wide(fn(batch))), None)
                value, _ = lax.scan(add, wide(zeros), stack)
            share = size / self.num_examples
            value = jax.tree.map(lambda a, share=share: share * a, value)
            total = value if total is None else jax.tree.map(jnp.add, total, value)
        return total

    def __call__(self, params: Params) -> jax.Array:
        """The loss of all the data."""
        return self.mean(lambda batch: self.loss(params, batch))

    def value_and_grad(self, params: Params) -> tuple[jax.Array, Params]:
        """The loss of all the data and its gradient."""
        return self.mean(lambda batch: jax.value_and_grad(self.loss)(params, batch))

    def product(self, curvature: str = "hessian") -> Operator:
        """The function v -> H v at `params`, for the Hessian or the Gauss-Newton matrix.

        hessian: H = grad^2 L;   ggn: H = mean J^T (grad^2 loss) J with J = d logits / d params
        """
        check_choice("curvature", curvature, CURVATURES)
        if curvature == "ggn":
            problem = need_problem(self.loss, 'curvature="ggn"')
            one = functools.partial(_ggn, problem, self.params)
        elif len(self.stacks) == 1 and _sizes(self.stacks[0])[0] == 1:
            # of one batch the gradient is computed once for all products
            grad = lambda params: self.value_and_grad(params)[1]
            return jacobian_product(grad, self.params, symmetric=True, reused=True)
        else:
            one = functools.partial(_hessian, self.loss, self.params)
        jitted = jax.jit(one)  # the mode of differentiation is chosen once for each batch size
        return lambda v: self.mean(lambda batch: jitted(batch, v))


def need_problem(loss: Callable, what: str) -> Problem:
    """The loss, or a ValueError unless it is a `Problem`, whose outputs can be looked at."""
    if not isinstance(loss, Problem):
        raise ValueError(f"loss={loss}: allowed for {what} is a Problem(predict, loss)")
    return loss


def compute(
    measure: Callable[..., Any],
    loss: Callable,
    params: Params,
    key: jax.Array | None,
    data: Data,
    balanced: Balanced = False,
    **options: Any,
) -> Any:
    """Checks what all measures are given, and runs `measure(whole, key, **options)` compiled.

    Integers, strings and booleans among the options are part of the compiled program;
    numbers and arrays are its arguments, as are `params`, `key`, `data` and `Problem.extra`.

    Where the loss is NaN or infinite, a `Measured` is NaN. The derivatives of such a loss can be 0,
    as those of a hinge on NaN scores are, which would pass for a flat minimum.

    Args:
        measure: what to compute of a `Whole`.
        loss: a `Problem`, or a function of (params, batch).
        params: one worker's parameters. Leaves other than floating-point numbers stay fixed.
        key: a PRNG key, or None if `measure` draws nothing.
        data: a stack of batches `[N, B, ...]`, or a list of these.
        balanced: True measures in balanced coordinates (`balance`); a function is used in place
            of `balance_scales`.
        **options: further arguments of `measure`. A tree named `initial` has parameters, which are
            balanced like `params`.

    Raises:
        ValueError: if the parameters are not finite floating-point numbers or the data has no
            batches.
    """
    found = compute_at_any_loss(measure, loss, params, key, data, balanced, **options)
    if not isinstance(found, Measured):
        return found
    finite = _has_finite_loss(*_traceable(loss, params), data)
    return jax.tree.map(lambda value: jnp.where(finite, value, jnp.nan), found)


def compute_at_any_loss(
    measure: Callable[..., Any],
    loss: Callable,
    params: Params,
    key: jax.Array | None,
    data: Data,
    balanced: Balanced = False,
    **options: Any,
) -> Any:
    """`compute` for a measure of the outputs alone, which stands even if the loss is not finite."""
    check_finite("params", params)
    _stacks(data)
    held, params = _traceable(loss, params)
    static = {k: v for k, v in options.items() if isinstance(v, int | str)}
    dynamic = {k: v for k, v in options.items() if k not in static}
    return _compiled(measure, tuple(static.items()), balanced, held, params, key, data, dynamic)


def check_finite(name: str, params: Params) -> None:
    """Raises a ValueError that names a leaf of `params` which is not finite; traced ones pass."""
    # If nothing can be measured, the error names the first of the other leaves.
    leaves = jax.tree.leaves_with_path(measured(params)) or jax.tree.leaves_with_path(params)
    if not leaves:
        raise ValueError(f"{name}={params}: allowed is at least one leaf")
    for path, leaf in leaves:
        where = f"{name} has in leaf {jax.tree_util.keystr(path, simple=True, separator='/')!r}"
        if not hasattr(leaf, "dtype") or not is_real(leaf):
            kind = getattr(leaf, "dtype", type(leaf).__name__)
            raise ValueError(f"{where} {kind}: allowed are floating-point leaves")
        if not isinstance(leaf, jax.core.Tracer) and not (ok := jnp.isfinite(leaf)).all():
            raise ValueError(
                f"{where} {ok.size - ok.sum()} values that are not finite of {ok.size}: allowed "
                f"are finite ones"
            )


def check_like(name: str, tree: Params, params: Params) -> None:
    """Raises a ValueError unless `tree` has the measured leaves of `params`."""
    trees = measured(tree), measured(params)
    ours, theirs = (jax.tree.flatten(each) for each in trees)
    if ours[1] != theirs[1] or [x.shape for x in ours[0]] != [x.shape for x in theirs[0]]:
        shapes, wanted = (jax.tree.map(jnp.shape, each) for each in trees)
        raise ValueError(f"{name} of shapes {shapes}: allowed are those of params, {wanted}")


@functools.partial(jax.jit, static_argnums=(0, 1, 2))
def _compiled(measure, static, balanced, held, params, key, data, dynamic) -> Measured:
    loss, params = held.restore(), wide(params)
    if balanced:
        scales = (balance_scales if balanced is True else balanced)(params)
        loss = _composed(loss, lambda hat: jax.tree.map(jnp.multiply, hat, scales))
        params = jax.tree.map(jnp.divide, params, scales)
        if dynamic.get("initial") is not None:
            dynamic |= {"initial": jax.tree.map(jnp.divide, dynamic["initial"], scales)}
    return measure(Whole(loss, params, data), key, **dict(static), **dynamic)


@jax.jit
def _has_finite_loss(held: "_Held", params: Params, data: Data) -> jax.Array:
    """A program of its own, which all measures of one problem share."""
    params = wide(params)
    return jnp.isfinite(Whole(held.restore(), params, data)(params))


@functools.partial(
    jax.tree_util.register_dataclass, data_fields=["extra", "fixed"], meta_fields=["loss"]
)
@dataclasses.dataclass(frozen=True)
class _Held:
    """A loss and the leaves that stay fixed, as an argument of compiled code."""

    loss: Callable
    extra: Fixed
    fixed: Fixed

    def restore(self) -> Callable:
        """The loss as a function of the measured leaves."""
        loss = self.loss
        if isinstance(loss, Problem):
            loss = dataclasses.replace(loss, extra=self.extra.merge())
        return _composed(loss, self.fixed.merge)


def _traceable(loss: Callable, params: Params) -> tuple[_Held, Params]:
    params, fixed = split(params)
    if isinstance(loss, Problem):
        return _Held(dataclasses.replace(loss, extra=()), hold(loss.extra), fixed), params
    return _Held(loss, hold(()), fixed), params


def _composed(loss: Callable, restore: Callable[[Params], Params]) -> Callable:
    """The loss of `restore(params)`."""
    if isinstance(loss, Problem):
        predict = lambda params, *inputs: loss.predict(restore(params), *inputs)
        return dataclasses.replace(loss, predict=predict)
    return lambda params, batch: loss(restore(params), batch)


def _hessian(loss: Callable, params: Params, batch: Batch, v: Params) -> Params:
    grad = lambda params: jax.grad(loss)(params, batch)
    return jacobian_product(grad, params, symmetric=True)(v)


def _ggn(problem: Problem, params: Params, batch: Batch, v: Params) -> Params:
    x, y = problem.parts(batch)
    predict = lambda params: problem.predict(params, x, *problem.extra)
    logits, pull = jax.vjp(predict, params)
    tangent = jacobian_product(predict, params)(v)
    of_logits = jax.grad(lambda logits: problem.loss(logits, y))
    (back,) = pull(jacobian_product(of_logits, logits, symmetric=True)(tangent))
    return back


def _stacks(data: Data) -> list[Batch]:
    stacks = data if isinstance(data, list) else [data]
    shapes = [{np.shape(a)[:2] for a in jax.tree.leaves(stack)} for stack in stacks]
    good = [len(each) == 1 and all(len(s) == 2 and min(s) > 0 for s in each) for each in shapes]
    if not (good and all(good)):
        raise ValueError(
            f"data has leading axes {shapes}: allowed is a stack of batches (x [N, B, ...], y [N, "
            f"B, ...]), or a list of these, as jaxdist.sharpness.batches makes it"
        )
    return stacks


def _sizes(stack: Batch) -> tuple[int, int]:
    return jax.tree.leaves(stack)[0].shape[:2]


def _first(stack: Batch) -> Batch:
    return jax.tree.map(lambda a: a[0], stack)
