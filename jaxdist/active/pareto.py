"""Two aims that are not weighed against each other: fronts, and subsets that none dominates."""

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist.checks import check_integer
from jaxdist.trees import wide

DRAWN = 2**22
"""The most indices that subsets drawn at a time have together."""


def fronts(objectives: jax.Array, allowed: jax.Array, at_least: int) -> jax.Array:
    """The fronts of the best points, until they hold enough of them.

    A point dominates another if it is no worse in both objectives and better in one. The first
    front is that of points that none dominates, the second is the first of all others, and so on.

    Args:
        objectives: `[N, 2]`, larger is better; what is no number is the lowest.
        allowed: which points there are, `[N]` bool.
        at_least: fronts are looked for until they hold so many points, or all.

    Returns:
        `[N]` int32, the front of each point, from 0; -1 if it is in none of these.

    Example:
        >>> points = jnp.array([[1, 5], [2, 4], [3, 3], [2, 2], [1, 1]])
        >>> fronts(points, jnp.ones(5, bool), 5).tolist()
        [0, 0, 0, 1, 2]

    Reference: Deb et al. 2002 (NSGA-II), from memory; the sweep is ours.
    """
    order, start, second = _sorted(objectives)

    def peel(state):
        front, left, number = state
        best = _before(jnp.where(left, second, -1), start)
        here = left & (second > best)
        return jnp.where(here, number, front), left & ~here, number + 1

    def unfinished(state):
        front, left, _ = state
        return ((front >= 0).sum() < at_least) & left.any()

    none = jnp.full(len(order), -1, jnp.int32)
    found, *_ = lax.while_loop(unfinished, peel, (none, allowed[order], jnp.int32(0)))
    return none.at[order].set(found)


def subset(
    objectives: jax.Array, k: int, candidates: jax.Array, key: jax.Array, *, draws: int
) -> jax.Array:
    """A set of k points that no other set that was drawn dominates, by the sums of its points.

    Of the sets that no other one dominates it is that whose points are most often in them.

    Args:
        objectives: `[N, 2]`, larger is better.
        k: how many points, at most N.
        candidates: of which points, `[N]` bool, k at least.
        key: decides the draws.
        draws: how many sets are drawn, all equally likely; at most `DRAWN / k`.

    Returns:
        Their indices, `[k]` int32, in their order.

    Example:
        >>> points = jnp.array([[3.0, 3.0], [0.0, 0.0], [2.0, 4.0], [1.0, 1.0]])
        >>> subset(points, 2, jnp.ones(4, bool), jax.random.key(0), draws=50).tolist()
        [0, 2]

    Reference: see `strategies.poal`.
    """
    check_integer("k", k, 1, len(objectives), ", the points")
    check_integer("draws", draws, 1, DRAWN // k, f", of {k} points each")
    (places,) = jnp.nonzero(candidates, size=len(objectives), fill_value=0)
    drawn = places[_distinct(key, draws, k, candidates.sum(dtype=jnp.int32))]
    return popular(jnp.sort(drawn), objectives)


def popular(subsets: jax.Array, objectives: jax.Array) -> jax.Array:
    """Of some sets the one that none dominates and whose points are most often in such sets.

    Args:
        subsets: indices `[T, k]`, each row sorted; a set that is there twice counts once.
        objectives: `[N, 2]`, larger is better; those of a set are the sums over its points.

    Returns:
        A row of `subsets`; of equal ones the one with the largest first objective.
    """
    order, start, second = _sorted(wide(jnp.asarray(objectives))[subsets].sum(1))
    first = start == jnp.arange(len(order))  # of sets with equal sums
    best = first & (second > _before(second, start))
    subsets = subsets[order]
    times = jnp.zeros(len(objectives), jnp.int32).at[subsets].add(best[:, None].astype(jnp.int32))
    return subsets[jnp.where(best, times[subsets].sum(1), -1).argmax()].astype(jnp.int32)


def _sorted(objectives):
    """Points from the largest first objective on, and then from the largest second.

    Returns:
        Their order; for each the place of the first that equals it; and the rank of its second
        objective, from 0.
    """
    objectives = jnp.where(jnp.isnan(objectives), -jnp.inf, objectives)
    order = jnp.lexsort((-objectives[:, 1], -objectives[:, 0]))
    points = objectives[order]
    new = (points[1:] != points[:-1]).any(-1)
    places = jnp.arange(1, len(points), dtype=jnp.int32)
    start = lax.cummax(jnp.concatenate([jnp.zeros(1, jnp.int32), jnp.where(new, places, 0)]))
    second = jnp.searchsorted(jnp.sort(points[:, 1]), points[:, 1])
    return order, start, second


def _before(second, start):
    """The largest of all that come before each point and do not equal it; -1 if none does."""
    largest = jnp.concatenate([jnp.full(1, -1, second.dtype), lax.cummax(second)])
    return largest[start]


def _distinct(key, rows, k, n):
    """Rows of k distinct integers below n, all sets equally likely (Floyd's algorithm)."""

    def draw(taken, of):
        j, key = of
        last = n - k + j  # what is drawn is at most this; none before it can be this
        i = jax.random.randint(key, (rows,), 0, last + 1)
        i = jnp.where((taken == i[:, None]).any(1), last, i)
        return taken.at[:, j].set(i), None

    steps = jnp.arange(k, dtype=jnp.int32), jax.random.split(key, k)
    return lax.scan(draw, jnp.full((rows, k), -1, jnp.int32), steps)[0]
