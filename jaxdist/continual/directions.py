"""DCO: directions of the parameters that must not be travelled, as a linear autoencoder knows them.

A leaf is taken as a matrix M_l, its last axis the columns; a bias is one column. A past task has K
units, each a rank-one matrix a leaf, u_lk v_lk^T, and a code over all leaves:

    z_k = sum_l u_lk^T M_l v_lk,  D(z)_l = sum_k z_k u_lk v_lk^T
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax
from jax import lax

from jaxdist.checks import check_above, check_fraction, check_integer, reject
from jaxdist.continual.penalties import Penalty
from jaxdist.trees import apart, wide

Params = optax.Params


class Directions(NamedTuple):
    """What `directions` remembers of T tasks.

    Attributes:
        u: a tree of `[T, K, rows]`.
        v: a tree of `[T, K, columns]`.
        code: of the parameters that each task ended with, `[T, K]`.
    """

    u: Params
    v: Params
    code: jax.Array


def directions(*, tasks: int, units: int) -> Penalty:
    """The penalty of DCO: what earlier tasks' autoencoders see of how far the parameters are.

    p(theta) = sum_t ||E_t(theta) - E_t(theta_t)||^2

    E_t is linear, so the code of theta_t stands for theta_t itself.

    Args:
        tasks: T, for how many there is room.
        units: K, of each task.

    Raises:
        ValueError: if a number is below 1.

    Example:
        >>> u, v = jnp.array([[[1.0, 0.0]]]), jnp.array([[[0.0, 2.0]]])
        >>> memory, M = Directions(u, v, jnp.zeros((1, 1))), jnp.array([[1.0, 2.0], [3.0, 4.0]])
        >>> penalty = directions(tasks=1, units=1)
        >>> penalty.value(M, memory).item(), jax.grad(penalty.value)(M, memory).tolist()
        (16.0, [[0.0, 16.0], [0.0, 0.0]])

    Reference: Overcoming catastrophic forgetting via direction-constrained optimization, ECML-PKDD
        2022 (arXiv 2011.12581), read in the authors' code; that codes stand for parameters is ours.
    """
    check_integer("tasks", tasks, 1)
    check_integer("units", units, 1)

    def empty(params):
        return Directions(*room(params, tasks, units), jnp.zeros((tasks, units)))

    def value(params, memory):
        return jnp.square(encode(memory.u, memory.v, params) - memory.code).sum()

    return Penalty(empty, value)


def room(params: Params, *shape: int) -> tuple[Params, Params]:
    """Zeros for u and v of so many units, trees of `[*shape, rows]` and `[*shape, columns]`."""

    def side(axis):
        one = lambda x: jnp.zeros((*shape, _matrix(x).shape[axis]), x.dtype)
        return apart(lambda tree: jax.tree.map(one, wide(tree)), params)

    return side(0), side(1)


def _total(tree: Params) -> Any:
    return sum(jax.tree.leaves(tree))


def encode(u: Params, v: Params, tree: Params) -> jax.Array:
    """The code z `[..., K]` of a tree, by units `[..., K, rows]` and `[..., K, columns]`."""

    def one(u, v, x):  # on CPU one product of matrices is faster than several
        seen = u.reshape(-1, u.shape[-1]) @ _matrix(x)
        return (seen.reshape(v.shape) * v).sum(-1)

    return _total(jax.tree.map(one, u, v, wide(tree)))


def encode_all(u: Params, v: Params, trees: Params) -> jax.Array:
    """The codes of N trees, `[N, K]`, in one product a leaf."""

    def one(u, v, x):
        x = jax.vmap(_matrix, out_axes=1)(x)
        return jnp.einsum(
            "knc,kc->nk", (u @ x.reshape(len(x), -1)).reshape(len(u), *x.shape[1:]), v
        )

    return _total(jax.tree.map(one, u, v, wide(trees)))


def gram(u: Params, v: Params, other_u: Params, other_v: Params) -> jax.Array:
    """The inner products of two sets of units, `[K, K']`: sum_l (U_l U'_l^T) * (V_l V'_l^T)."""
    one = lambda u, v, a, b: (u @ a.T) * (v @ b.T)
    return _total(jax.tree.map(one, u, v, other_u, other_v))


def reconstruction_loss(u: Params, v: Params, grads: Params) -> jax.Array:
    """How much of some gradients the units miss, 1/N sum_n ||G_n - D(E(G_n))||^2.

    Computed as 1/N sum_n (||G_n||^2 - 2 ||z_n||^2 + z_n^T Gram z_n), without D.

    Args:
        u: a tree of `[K, rows]`.
        v: a tree of `[K, columns]`.
        grads: a tree of `[N, ...]`.
    """
    z = encode_all(u, v, grads)
    inner = jnp.vdot(z, z @ gram(u, v, u, v))
    return (optax.tree.norm(grads, squared=True) - 2 * jnp.vdot(z, z) + inner) / len(z)


def new_units(key: jax.Array, units: int, like: Params) -> tuple[Params, Params]:
    """Random units: u uniform in +-1 / sqrt(rows), v in +-1 / sqrt(columns)."""
    leaves, treedef = jax.tree.flatten(jax.tree.map(_matrix, wide(like)))

    def side(axis):
        keys = jax.random.split(jax.random.fold_in(key, axis), len(leaves))
        sizes = [m.shape[axis] for m in leaves]
        draw = lambda key, size: jax.random.uniform(
            key, (units, size), minval=-(size**-0.5), maxval=size**-0.5
        )
        return treedef.unflatten(map(draw, keys, sizes))

    return side(0), side(1)


def cone_centre(first: Params, last: Params, distance: float) -> Params:
    """A point on the way that training took: first + distance (last - first) / ||last - first||."""
    way = jax.tree.map(jnp.subtract, last, first)
    length = jnp.maximum(optax.tree.norm(way), 1e-12)
    return jax.tree.map(lambda x, d: x + distance * d / length, first, way)


def fit_directions(
    grad: Callable[[Params, jax.Array], Params],
    params: Params,
    centre: Params,
    start: tuple[Params, Params],
    *,
    key: jax.Array,
    rounds: int = 200,
    gradients: int = 128,
    step: float = 1e-3,
    pull: float = 0.1,
    learning_rate: optax.ScalarOrSchedule = 1e-2,
) -> tuple[Params, Params, Params, jax.Array]:
    """Walks near a task's solution, and learns the directions of the gradients on the way.

    A round: gradients / 2 times W <- W - step (g_a + g_b), of two batches; all these gradients are
    divided by sqrt(sum ||g||^2 / N); W <- W - pull (W - centre); one step of Adam on
    `reconstruction_loss`.

    Args:
        grad: `grad(params, key)`, the gradient of a random batch.
        params: W at the start.
        centre: to which it is pulled back, as of `cone_centre`.
        start: the first u and v, as `new_units` draws them; what is zero in both stays so.
        key: of the batches.
        rounds: of which each is a step of Adam.
        gradients: N of a round, even.
        step: of the walk, above 0.
        pull: in [0, 1].
        learning_rate: of Adam, a number or a schedule of the round.

    Returns:
        u, v, W at the end, and the loss of each round.

    Raises:
        ValueError: if a number is none of those allowed.

    Reference: as of `directions`.
    """
    check_search(rounds, gradients)
    check_above("step", step)
    check_fraction("pull", pull, "[0, 1]")
    adam = optax.adam(learning_rate)

    def walk(W, key):
        pair = jax.vmap(grad, (None, 0))(W, jax.random.split(key))
        return jax.tree.map(lambda w, g: (w - step * g.sum(0)).astype(w.dtype), W, pair), pair

    def one(carry, key):
        W, found, state = carry
        W, grads = lax.scan(walk, W, jax.random.split(key, gradients // 2))
        grads = jax.tree.map(lambda g: g.reshape(gradients, *g.shape[2:]), wide(grads))
        size = jnp.sqrt(optax.tree.norm(grads, squared=True) / gradients)
        grads = jax.tree.map(lambda g: g / jnp.maximum(size, 1e-30), grads)
        W = jax.tree.map(lambda w, c: (w - pull * (w - c)).astype(w.dtype), W, centre)
        loss, slope = jax.value_and_grad(lambda uv: reconstruction_loss(uv[0], uv[1], grads))(found)
        updates, state = adam.update(slope, state)
        return (W, optax.apply_updates(found, updates), state), loss

    keys = jax.random.split(key, rounds)
    (W, (u, v), _), losses = lax.scan(one, (params, start, adam.init(start)), keys)
    return u, v, W, losses


def check_search(rounds: int, gradients: int) -> None:
    """Raises a ValueError unless `fit_directions` takes these."""
    check_integer("rounds", rounds, 1)
    check_integer("gradients", gradients, 2)
    if gradients % 2:
        reject("gradients", gradients, "even numbers")


def remember(memory: Directions, task: Any, u: Params, v: Params, centre: Params) -> Directions:
    """The memory with a task's units, and with the code of the parameters that it ended with."""
    put = lambda old, new: old.at[task].set(new)
    code = put(memory.code, encode(u, v, centre))
    return Directions(jax.tree.map(put, memory.u, u), jax.tree.map(put, memory.v, v), code)


def _matrix(x: jax.Array) -> jax.Array:
    """[rows, columns]; a bias is one column."""
    return x.reshape(-1, 1 if x.ndim < 2 else x.shape[-1])
