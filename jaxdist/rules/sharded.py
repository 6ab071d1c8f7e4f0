"""States of rules that all workers share, split over them: each holds a W-th.

What is summed over the workers is then known after a reduce-scatter for this worker's share, and
whole again after an all-gather: together the bytes of the all-reduce in whose place they are.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax
from jax import lax

from jaxdist import checks, collectives
from jaxdist.collectives import Axis
from jaxdist.rules import base
from jaxdist.trees import wide

Tree = Any


class ShardedState(NamedTuple):
    """State of `diloco` and `slowmo` with `shard_state`.

    Attributes:
        count: steps taken.
        anchor: of theta, in float32 or wider, this worker's W-th of each leaf that can be split;
            the other leaves whole.
        held: whether it is that; before the first step nobody knows which worker this is.
        outer: the outer optimizer's state, of the same numbers.
        metrics: anchor_distance, ||x_i - theta|| to theta after the last outer step.
        memory: ().
    """

    count: base.Count
    anchor: Tree
    held: jax.Array
    outer: optax.OptState
    metrics: dict[str, Any]
    memory: Any


class ShardedCenterState(NamedTuple):
    """State of `easgd` with `shard_state`.

    Attributes:
        count: steps taken.
        center: of the centre what `ShardedState` has of theta.
        held: as there.
        metrics: center_distance, ||x_i - centre|| before the last sync.
        memory: ().
    """

    count: base.Count
    center: Tree
    held: jax.Array
    metrics: dict[str, Any]
    memory: Any


def share_axis(shape: tuple[int, ...], num: int) -> int | None:
    """Along which axis a leaf is split over W workers: the first but the longest that they divide.

    So the longest stays it, and a share lies on the devices of a worker as its leaf does.
    """
    longest = max(range(len(shape)), key=lambda i: shape[i], default=None)
    return next((i for i, n in enumerate(shape) if n and n % num == 0 and i != longest), None)


def check(num: int, compress: Any, aggregate: Any) -> None:
    """Raises a ValueError if `shard_state` is no number of workers or together with others."""
    checks.check_integer("shard_state", num, 1)
    if compress is not None or aggregate is not None:
        raise ValueError(
            f"shard_state={num}, compress={compress!r}, aggregate={aggregate!r}: allowed is one of "
            f"them; the others None"
        )


def outer_step(
    axis: Axis, period: int, outer: optax.GradientTransformation, num: int
) -> optax.GradientTransformationExtraArgs:
    """The rule of an outer optimizer that does the same to each number, for `num` workers."""

    def init(params):
        anchor, metrics = empty(params, num), {"anchor_distance": jnp.float32(0)}
        held = jnp.bool_(False)
        return ShardedState(base.counter(), anchor, held, outer.init(anchor), metrics, ())

    def local(x, state, extra):
        anchor = first(state.anchor, state.held, extra.params, axis, num)
        return x, state._replace(anchor=anchor, held=jnp.bool_(True))

    def sync(x, state, extra):
        _, state = local(x, state, extra)
        weight = base.healthy(x).astype(jnp.float32)
        counted = jax.tree.map(lambda x: jnp.where(weight > 0, x, 0), wide(x))
        total, sums = summed((weight, counted), axis, num)
        by = jnp.where(total > 0, total, 1)
        gradient = jax.tree.map(lambda a, s: a - s / by, state.anchor, sums)
        updates, outer_state = outer.update(gradient, state.outer, state.anchor)
        moved = optax.apply_updates(state.anchor, updates), outer_state
        keep = lambda new, old: jnp.where(total > 0, new, old)
        anchor, outer_state = jax.tree.map(keep, moved, (state.anchor, state.outer))
        theta = whole(anchor, x, axis, num)
        metrics = {"anchor_distance": base.distance(x, theta)}
        state = state._replace(anchor=anchor, outer=outer_state, metrics=metrics)
        return jax.tree.map(lambda x, t: t.astype(x.dtype), x, theta), state

    return base.rule(init, (base.every(period), sync), local=local, axis=axis, retake=False)


def elastic(
    axis: Axis, period: int, strength: Callable[[], float], num: int
) -> optax.GradientTransformationExtraArgs:
    """The rule `easgd`, for `num` workers; `strength` gives alpha where the axis is bound."""

    def init(params):
        center, metrics = empty(params, num), {"center_distance": jnp.float32(0)}
        return ShardedCenterState(base.counter(), center, jnp.bool_(False), metrics, ())

    def local(x, state, extra):
        center = first(state.center, state.held, extra.params, axis, num)
        return x, state._replace(center=center, held=jnp.bool_(True))

    def sync(x, state, extra):
        _, state = local(x, state, extra)
        center = whole(state.center, x, axis, num)
        ok, alpha = base.healthy(x), strength()
        force = jax.tree.map(lambda x, c: jnp.where(ok, alpha * (x - c), 0), wide(x), center)
        kept, force = _reconciled(state.center, force, axis, num)
        moved = jax.tree.map(jnp.add, kept, summed(force, axis, num))
        metrics = {"center_distance": base.distance(x, center)}
        return base.pull(x, center, alpha), state._replace(center=moved, metrics=metrics)

    return base.rule(init, (base.every(period), sync), local=local, axis=axis, retake=False)


def _reconciled(center: Tree, force: Tree, axis: Axis, num: int) -> tuple[Tree, Tree]:
    """What a worker keeps of its centre, and what it adds to the sum over all workers.

    Every worker holds its own copy of the leaves that cannot be split. If a checksum shows that
    these differ, as after different starts, they join the sum and so become their mean.
    """
    shares, copies, _ = _apart(center, force, num)
    if not jax.tree.leaves(copies):
        return center, force
    bits = lambda x: lax.bitcast_convert_type(x.astype(jnp.float32), jnp.int32).sum(dtype="int32")
    checksum = jax.tree.reduce(jnp.add, jax.tree.map(bits, copies))
    broken = (~base.healthy(copies)).astype(jnp.int32)
    most, least_inverted, broken = collectives.max(jnp.stack([checksum, ~checksum, broken]), axis)
    differ = (most != ~least_inverted) & (broken == 0)
    split, rest, _ = _apart(force, force, num)
    rest = jax.tree.map(lambda f, c: jnp.where(differ, f + c / num, f), rest, copies)
    copies = jax.tree.map(lambda c: jnp.where(differ, 0, c), copies)
    return _together(shares, copies), _together(split, rest)


def empty(params: Tree, num: int) -> Tree:
    """What is held before the first step: zeros of a share's shape, and the other leaves."""

    def one(x):
        at = share_axis(x.shape, num)
        shape = [n // num if i == at else n for i, n in enumerate(x.shape)]
        return x if at is None else jnp.zeros(shape, x.dtype)

    return jax.tree.map(one, wide(params))


def first(shares: Tree, held: jax.Array, params: Tree, axis: Axis, num: int) -> Tree:
    """The shares; those of the parameters where none are held.

    Raises:
        ValueError: if there are not `num` workers.
    """
    if (there := collectives.size(axis)) != num:
        raise ValueError(
            f"shard_state={num}: allowed is {there}, the number of workers, or None; the size of "
            f"the state depends on it"
        )
    split, rest, along = _apart(wide(params), params, num)
    new = _together(collectives.shares_of(split, axis, along), rest)
    return jax.tree.map(lambda old, new: jnp.where(held, old, new), shares, new)


def summed(tree: Tree, axis: Axis, num: int) -> Tree:
    """This worker's share of the sum over all workers."""
    split, rest, along = _apart(tree, tree, num)
    return _together(collectives.sum_shares(split, axis, along), collectives.sum(rest, axis))


def whole(shares: Tree, like: Tree, axis: Axis, num: int) -> Tree:
    """The tree, shaped `like` another, of which each worker has its share."""
    split, rest, along = _apart(shares, like, num)
    return _together(collectives.gather_shares(split, axis, along), rest)


def _apart(tree: Tree, like: Tree, num: int) -> tuple[Tree, Tree, list[int]]:
    """The leaves that are split over the workers, the others, and along which axes."""
    leaves, treedef = jax.tree.flatten(tree)
    along = [share_axis(x.shape, num) for x in jax.tree.leaves(like)]
    pairs = list(zip(leaves, along, strict=True))
    split = treedef.unflatten([None if at is None else x for x, at in pairs])
    rest = treedef.unflatten([x if at is None else None for x, at in pairs])
    return split, rest, [at for at in along if at is not None]


def _together(split: Tree, rest: Tree) -> Tree:
    """The tree of both."""
    return jax.tree.map(
        lambda a, b: b if a is None else a, split, rest, is_leaf=lambda x: x is None
    )
