"""How much each parameter matters for what was learned: the weights of a quadratic penalty.

Examples are taken a chunk at a time, and each one's gradient is squared, or made positive, by
itself: what many implementations do, to square the gradient of a batch's mean, is smaller by about
the size of the batch.
"""

from collections.abc import Callable
from typing import Any, Literal

import jax
import jax.numpy as jnp
import optax
from jax import lax

from jaxdist.checks import check_choice, check_integer
from jaxdist.trees import vary, wide

Params = optax.Params
Predict = Callable[[Params, jax.Array], jax.Array]
Data = tuple[jax.Array, jax.Array, Any]


def fisher(
    predict: Predict,
    params: Params,
    data: Data,
    *,
    labels: Literal["all", "sample", "pred", "true"] = "all",
    key: jax.Array | None = None,
    chunk: int | None = None,
) -> Params:
    """The diagonal of the Fisher information.

    F = mean_x sum_c p_c (d log p_c / d theta)^2,  p = softmax(predict(theta, x))

    Args:
        predict: `predict(params, x [B, ...]) -> logits [B, K]`.
        params: theta.
        data: (x `[n, ...]`, y `[n]`, size); examples from `size` on do not count.
        labels: "all" for the sum over all classes, which is exact; "sample" for one drawn from the
            model, "pred" for the likeliest, "true" for the example's own: the empirical Fisher.
        key: of the sampled labels.
        chunk: examples at a time; None for one on a CPU, where that is fastest, and 64 elsewhere.

    Returns:
        F, a tree like the parameters in float32 or wider.

    Raises:
        ValueError: if an argument is none of those allowed.

    Example:
        >>> x, W = jnp.array([[1.0, 2.0]]), jnp.zeros((2, 3))
        >>> F = fisher(lambda W, x: x @ W, W, (x, jnp.array([0]), 1))
        >>> [round(value, 4) for value in F[:, 0].tolist()]
        [0.2222, 0.8889]

    Reference: van de Ven 2025 (arXiv 2502.11756), read in the author's code.
    """
    check_choice("labels", labels, ("all", "sample", "pred", "true"))
    if (key is None) != (labels != "sample"):
        raise ValueError(f"key={key} with labels={labels!r}: allowed is a key with 'sample' alone")

    def one(x, y, number):
        log_p = lambda params: jax.nn.log_softmax(predict(params, x[None])[0])
        if labels == "all":
            values, slopes = jax.vjp(log_p, params)

            def add(total, now):
                p, label = now
                of_label = lambda t, g: t + p.astype(t.dtype) * jnp.square(g)
                return jax.tree.map(of_label, total, wide(slopes(label)[0])), None

            zeros = jax.tree.map(jnp.zeros_like, wide(params))
            every = jnp.exp(values), jnp.eye(len(values), dtype=values.dtype)
            return lax.scan(add, *vary((zeros, every), values))[0]
        if labels == "sample":
            assert key is not None
            y = jax.random.categorical(jax.random.fold_in(key, number), log_p(params))
        elif labels == "pred":
            y = log_p(params).argmax()
        return jax.tree.map(jnp.square, wide(jax.grad(lambda params: log_p(params)[y])(params)))

    return _mean(one, params, data, chunk)


def output_sensitivity(
    predict: Predict, params: Params, data: Data, *, chunk: int | None = None
) -> Params:
    """The importance of MAS: how much the outputs change with each parameter.

    Omega = mean_x |d ||f(x)||^2 / d theta|

    Args:
        predict: `predict(params, x [B, ...]) -> f [B, K]`, with zeros for inactive outputs.
        params: theta.
        data: (x, y, size) as of `fisher`; no label is used.
        chunk: as of `fisher`.

    Returns:
        Omega, a tree like the parameters in float32 or wider.

    Example:
        >>> W, x = jnp.diag(jnp.array([1.0, -1.0])), jnp.array([[1.0, 2.0]])
        >>> output_sensitivity(lambda W, x: x @ W.T, W, (x, jnp.array([0]), 1)).tolist()
        [[2.0, 4.0], [4.0, 8.0]]

    Reference: Aljundi et al. 2018, from memory.
    """

    def one(x, y, number):
        del y, number
        length = lambda params: jnp.square(predict(params, x[None])).sum()
        return jax.tree.map(jnp.abs, wide(jax.grad(length)(params)))

    return _mean(one, params, data, chunk)


def _mean(one: Callable[..., Params], params: Params, data: Data, chunk: int | None) -> Params:
    """The mean of `one(x, y, number)` over the examples, in chunks."""
    x, y, size = data
    if chunk is None:  # on a CPU the products of vmapped gradients leave the fast path
        chunk = 1 if jax.default_backend() == "cpu" else 64
    check_integer("chunk", chunk, 1)
    if not isinstance(size, jax.core.Tracer):
        check_integer("size", int(size), 1, len(x), ", the examples")

    def add(total, start):
        numbers = start + jnp.arange(chunk)
        real = numbers < size
        rows = jnp.where(real, numbers, 0)  # padding may hold anything
        each = jax.vmap(one)(x[rows], y[rows], numbers)
        weigh = lambda t, e: t + jnp.tensordot(real.astype(e.dtype), e, 1)
        return jax.tree.map(weigh, total, each), None

    zeros = jax.tree.map(jnp.zeros_like, wide(params))
    total, _ = lax.scan(add, vary(zeros, (params, x)), jnp.arange(0, len(x), chunk))
    return jax.tree.map(lambda t: t / size, total)
