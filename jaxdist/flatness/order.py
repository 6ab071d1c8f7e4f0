"""Warnings about transformations whose work a flatness wrapper would discard.

A wrapper gives its optimizer the gradient of `grad_fn`, not the incoming updates. Whatever has
accumulated, clipped, averaged or masked those updates is therefore lost.
"""

import optax

from jaxdist.rules import enclosing, order

_CHANGING = (
    *order.RESCALING,
    "adaptive_grad_clip",
    "centralize",
    "differentially_private_aggregate",
    "normalize",
    "set_to_zero",
    "zero_nans",
)


def check_update(
    wrapper: str, optimizer: optax.GradientTransformation, inner: optax.OptState
) -> None:
    """Warns about the transformations around the wrapper whose `update` is running.

    An earlier transformation is accepted if the wrapped optimizer repeats it, because it then acts
    on both gradients.

    Args:
        wrapper: the wrapper's name in `jaxdist.flatness`.
        optimizer: the optimizer that it wraps.
        inner: that optimizer's state.
    """
    around, name = enclosing.surroundings(), f"flatness.{wrapper}"
    because = f"{name} trains on the gradient from grad_fn"
    if "MultiSteps" in around.wrappers:
        enclosing.warn(
            f"optax.MultiSteps is around {name}, so only the last micro-batch trains: {because}, "
            f"not on the accumulated one. Accumulate inside: {name}(optax.MultiSteps(optimizer, k))"
        )
    if not around.before:
        return
    if order.holds_rule([stage.state for stage in around.before]) and not order.holds_rule(inner):
        enclosing.warn(
            f"a rule comes before {name}, so workers never sync: {because}, not on the averaged "
            f"one. Put the rule inside: {name}(rules.compose(optimizer, 'average_gradients', axis))"
        )
    earlier = set().union(*(enclosing.names(stage.update) for stage in around.before))
    lost = [n for n in earlier - enclosing.names(optimizer.update) if n.startswith(_CHANGING)]
    if lost:
        enclosing.warn(
            f"the result of {', '.join(sorted(lost))} before {name} is discarded: {because}. "
            f"Put the transformation inside: {name}(optax.chain(transformation, optimizer))"
        )
