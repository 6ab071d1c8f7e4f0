"""Which examples to take, of all that may be: the best, or such as differ from one another.

Memory is linear in the number of examples, and no array is made of pairs of them.
"""

import functools

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist.checks import check_integer
from jaxdist.trees import wide

BLOCK = 64
"""Centres to which distances are computed at a time, which takes little longer than to one."""

_matmul = functools.partial(jnp.matmul, precision="highest")  # where large numbers cancel


def top(scores: jax.Array, k: int, allowed: jax.Array) -> jax.Array:
    """The k examples of the highest scores; of equal ones those that come first.

    Args:
        scores: `[N]`; one that is not a number counts as the lowest.
        k: how many, at most N.
        allowed: which may be taken, `[N]` bool, k at least.

    Returns:
        Their indices, `[k]` int32, the best first.

    Example:
        >>> top(jnp.array([3.0, 9.0, 1.0, 3.0]), 2, jnp.array([True, False, True, True])).tolist()
        [0, 3]
    """
    check_integer("k", k, 1, len(scores), ", the examples")
    if isinstance(scores, np.ndarray) and scores.dtype.itemsize > 4:
        scores = np.where(np.isnan(scores), -np.inf, scores)
        scores = np.unique(scores, return_inverse=True)[1]  # ranks keep their order in float32
    scores = wide(jnp.asarray(scores))
    low = jnp.finfo(scores.dtype).min  # above -inf, which is that of those that may not be taken
    scores = jnp.maximum(jnp.where(jnp.isnan(scores), low, scores), low)
    return lax.top_k(jnp.where(allowed, scores, -jnp.inf), k)[1]


def k_center(
    points: jax.Array, k: int, allowed: jax.Array, centers: jax.Array | None = None
) -> jax.Array:
    """Farthest first: each is the one farthest from the centres and from those taken before it.

        i_t = argmax_i min_{c in centers + {i_1 .. i_(t-1)}} |x_i - x_c|_2

    Args:
        points: x, `[N, D]`; a point that is not finite is taken last.
        k: how many, at most N.
        allowed: which may be taken, `[N]` bool, k at least.
        centers: which are centres from the start, `[N]` bool, as the labelled ones; None for the
            origin alone.

    Returns:
        Their indices, `[k]` int32, in that order. It takes O((k + centres) N D) time, but goes
        through the points once for many of them.

    Example:
        >>> points = jnp.array([[3.0, 0.0], [0.0, 2.0], [2.9, 0.0], [0.0, 0.1]])
        >>> k_center(points, 2, jnp.ones(4, bool)).tolist()
        [0, 1]

    Reference: Gonzalez 1985; as core-set selection Sener and Savarese 2018 (arXiv 1708.00489), both
    from memory.
    """
    check_integer("k", k, 1, len(points), ", the examples")
    whole, points = jnp.isfinite(points).all(-1), _finite(points)
    distance = jnp.square(points).sum(-1)
    points = points - points.mean(0, keepdims=True)  # so that less is lost where products cancel
    squares, some = jnp.square(points).sum(-1), min(BLOCK, len(points))

    def nearer(distance, places):
        """With these centres too; exact to rounding of |x|^2, enough to tell far from near."""
        apart = squares[:, None] + squares[places][None] - _matmul(points, 2 * points[places].T)
        return jnp.minimum(distance, jnp.maximum(apart.min(1), 0))

    if centers is not None:
        given = jnp.nonzero(centers, size=len(points) + some, fill_value=centers.argmax())[0]
        block = lambda j: lax.dynamic_slice_in_dim(given, j * some, some)
        blocks = -(-centers.sum(dtype=jnp.int32) // some)
        distance = jnp.full_like(distance, jnp.inf)
        distance = lax.fori_loop(0, blocks, lambda j, near: nearer(near, block(j)), distance)

    def take(state):
        """Of the farthest examples all that stay so, as distances only shrink: one at least."""
        distance, taken, count = state
        far, places = lax.top_k(distance, some)
        places = jnp.sort(places)
        order, height = _farthest_first(points[places], distance[places])
        places, sure = places[order], (height > far[-1]).at[0].set(True)
        taken = lax.dynamic_update_slice(taken, places, (count,))
        places = jnp.where(sure, places, places[0])
        distance = nearer(distance, places).at[places].set(-1)
        return distance, taken, count + sure.sum(dtype=jnp.int32)

    distance = jnp.where(whole, distance, -0.5)
    start = jnp.where(allowed, distance, -1), jnp.zeros(k + some, jnp.int32), jnp.int32(0)
    return lax.while_loop(lambda state: state[2] < k, take, start)[1][:k]


def _farthest_first(points: jax.Array, distance: jax.Array) -> tuple[jax.Array, jax.Array]:
    """The order of a few points, and how far each is from the centres and from those before it."""
    apart = jnp.square(points[:, None] - points[None]).sum(-1)

    def take(distance, _):
        i = distance.argmax()
        return jnp.minimum(distance, apart[i]).at[i].set(-1), (i, distance[i])

    return lax.scan(take, distance, length=len(points))[1]


def gradient_factors(probs: jax.Array, features: jax.Array) -> tuple[jax.Array, jax.Array]:
    """The two factors of the last layer's gradient, were the likeliest class the right one.

        g = u (x) h,  u = p - onehot(argmax p)

    Args:
        probs: p, `[N, C]`.
        features: h, what the last layer gets, `[N, D]`.

    Returns:
        u `[N, C]` and h `[N, D]`. The gradients themselves would be N C D numbers.

    Example:
        >>> u, h = gradient_factors(jnp.array([[0.75, 0.25]]), jnp.array([[1.0, 2.0]]))
        >>> (u[:, :, None] * h[:, None]).reshape(1, -1).tolist()
        [[-0.25, -0.5, 0.25, 0.5]]

    Reference: Ash, Zhang, Krishnamurthy, Langford and Agarwal 2020 (arXiv 1906.03671), from memory.
    """
    return probs - jax.nn.one_hot(probs.argmax(-1), probs.shape[-1], dtype=probs.dtype), features


def k_means_plus_plus(
    u: jax.Array, h: jax.Array, k: int, allowed: jax.Array, key: jax.Array
) -> jax.Array:
    """Draws gradients g = u (x) h that are large and differ: the seeding of k-means++.

        P(i_t = i) ~ min_{s < t} |g_i - g_(i_s)|^2,  i_1 = argmax_i |g_i|
        |g_i - g_j|^2 = |u_i|^2 |h_i|^2 + |u_j|^2 |h_j|^2 - 2 <u_i, u_j> <h_i, h_j>

    Args:
        u: `[N, C]`, see `gradient_factors`; an example that is not finite has no weight.
        h: `[N, D]`.
        k: how many, at most N.
        allowed: which may be taken, `[N]` bool, k at least.
        key: decides the draws. Where all that is left equals what was taken, all are as likely.

    Returns:
        Their indices, `[k]` int32, in that order. It takes O(k N (C + D)) time.

    Example:
        >>> u, h = jnp.array([[1.0], [-1.0], [1.0]]), jnp.array([[2.0], [2.0], [1.9]])
        >>> k_means_plus_plus(u, h, 2, jnp.array([True, True, False]), jax.random.key(0)).tolist()
        [0, 1]

    Reference: Arthur and Vassilvitskii 2007; for gradients Ash et al. 2020, both from memory.
    """
    check_integer("k", k, 1, len(u), ", the examples")
    whole = jnp.isfinite(u).all(-1) & jnp.isfinite(h).all(-1)
    u, h = _finite(u), _finite(h)
    squares = jnp.square(u).sum(-1) * jnp.square(h).sum(-1)
    first = jnp.where(allowed, squares * whole, -1).argmax().astype(jnp.int32)

    def take(carry, key):
        distance, free, last = carry
        apart = squares + squares[last] - 2 * _matmul(u, u[last]) * _matmul(h, h[last])
        distance = jnp.minimum(distance, jnp.maximum(apart, 0))
        free = free.at[last].set(False)
        weight = jnp.where(free & whole & (distance > 0), distance, 0)
        weight = jnp.where(weight.any(), weight, free)
        i = jax.random.categorical(key, jnp.log(weight)).astype(jnp.int32)
        return (distance, free, i), i

    start = jnp.full(len(u), jnp.finfo(squares.dtype).max), allowed, first
    rest = lax.scan(take, start, jax.random.split(key, k - 1))[1]
    return jnp.concatenate([first[None], rest])


def _finite(x: jax.Array) -> jax.Array:
    """In float32 or wider, and 0 where it is not finite."""
    return wide(jnp.where(jnp.isfinite(x), x, 0))
