"""FedCurv."""

from typing import Literal, NamedTuple

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist.checks import check_choice, check_integer, check_least
from jaxdist.federated.base import Algorithm, Reply, Tree, Weighting, difference, moved, zeros
from jaxdist.federated.fields import check_labelled, check_weighting
from jaxdist.trees import wide

_ROUNDING = 0.05
"""How far U - F may be below zero, in parts of the largest of U + F: where all F are about 0 now,
rounding has left more than that of larger ones from before."""


class Curvature(NamedTuple):
    """F and F theta of a client, or U and V, their sums over all clients.

    Attributes:
        fisher: F, or U.
        product: F theta elementwise, or V.
        number: how many clients have reported: 0 or 1 of a client.
    """

    fisher: Tree
    product: Tree
    number: jax.Array


def fedcurv(
    *,
    lam: float = 1.0,
    penalty: Literal["proximal", "gradient"] = "proximal",
    normalize: Literal["sum", "mean"] = "sum",
    fisher: Literal["empirical", "sampled"] = "empirical",
    fisher_batch: bool = False,
    fisher_samples: int = 0,
    weighting: Weighting = "examples",
) -> Algorithm:
    r"""FedCurv: FedAvg with an elastic weight consolidation (EWC) penalty between clients.

    Client s descends L_s(y) + lam sum_{j != s} (y - theta_j)^T diag(F_j) (y - theta_j), that is

    L_s(y) + lam sum(U_s y^2 - 2 V_s y),   U_s = U - F_s,   V_s = V - F_s theta_s

    with U = sum_j F_j and V = sum_j F_j theta_j over all clients that ever replied, each with what
    it sent last: sums, not means. theta_s is the client's model at the end of its last round, and

    F_s = 1 / n_s sum_e (d / d theta log p(y_e | x_e))^2

    squared elementwise, for each example by itself. Server: x <- sum_i p_i theta_i. A client sends
    three times what it sends in FedAvg; of F and F theta, the differences from its last ones. There
    is no 1/2 in front of lam. A client whose U_s is negative by more than rounding is left out.

    Args:
        lam: strength of the EWC penalty, at least 0; 0 is FedAvg.
        penalty: how the penalty is applied. "proximal" sets y <- (y + 2 eta lam V_s) / (1 + 2 eta
            lam U_s) after each step, with learning rate eta, and is stable for any lam. "gradient"
            adds the penalty's gradient and is unstable where 2 eta lam U_s > 2; U_s, the other
            clients' summed Fisher information, grows with the number of clients.
        normalize: "sum" adds up the other clients' penalties; "mean" divides U_s and V_s by the
            number of those clients.
        fisher: Fisher information estimate: "empirical" uses the data's labels; "sampled" draws
            labels from the model.
        fisher_batch: square each batch's mean gradient instead of each example's gradient, as the
            public implementations do. The estimate is then smaller by about the batch size.
        fisher_samples: maximum number of examples used for the Fisher information; 0 uses all.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values; by the run, for a task without `predict`.

    Example:
        A client takes two steps on the loss w^2 / 2 from w = 1. FedAvg's update would be -0.75.

        >>> import jax, jax.numpy as jnp, optax
        >>> from jaxdist import federated, tasks
        >>> task = tasks.Task(None, lambda w, *_: (w**2 / 2, ()), None, None)
        >>> task = task._replace(predict=lambda w, *_: jnp.array([[w, 0.0]]))
        >>> example = jnp.zeros(1), jnp.zeros(1, int)
        >>> batch = lambda t: (example, jnp.ones(1, bool), jax.random.key(0))
        >>> solver, x = federated.Solver(optax.sgd(0.5), lambda t: 0.5), jnp.float32(1)
        >>> counts = dict(examples=jnp.float32(1), steps=2, batches=1, number=0, rate=0.5)
        >>> local = federated.Local(x, **counts, first=(), task=task, solver=solver, batch=batch)
        >>> algorithm, others = fedcurv(lam=1.0), Curvature(1.0, 1.0, 1.0)  # F = 1 at w = 1
        >>> float(algorithm.client(local, others, algorithm.client_state(x)).mean)
        -0.3125

    Reference: Shoham et al. 2019: the algebra read in code of OpenFL and FedNTD; the proximal step
        and `normalize` are this library's.
    """
    check_least("lam", lam)
    check_choice("penalty", penalty, ("proximal", "gradient"))
    check_choice("normalize", normalize, ("sum", "mean"))
    check_choice("fisher", fisher, ("empirical", "sampled"))
    check_integer("fisher_samples", fisher_samples, 0)
    check_weighting(weighting)

    def client(local, server, own):
        others = jax.tree.map(jnp.subtract, server, own)
        least = _over(jnp.min, others.fisher)
        largest = _over(jnp.max, jax.tree.map(jnp.add, server.fisher, own.fisher))
        negative = least < -_ROUNDING * largest
        number = jnp.maximum(others.number, 1) if normalize == "mean" else 1.0
        U = jax.tree.map(lambda u: jnp.maximum(u, 0) / number, others.fisher)
        V = jax.tree.map(lambda v: v / number, others.product)

        def correct(grads, params):
            pull = lambda g, y, u, v: (g + 2 * lam * (u * y - v)).astype(g.dtype)
            return jax.tree.map(pull, grads, params, U, V)

        def after(params):
            by = 2 * local.rate * lam
            step = lambda y, u, v: ((y + by * v) / (1 + by * u)).astype(y.dtype)
            return jax.tree.map(step, params, U, V)

        proximal = penalty == "proximal"
        params, loss = local.descend(
            correct=None if proximal else correct, after=after if proximal else None
        )
        F = _fisher(local, params, fisher == "sampled", fisher_batch, fisher_samples)
        product = jax.tree.map(jnp.multiply, F, wide(params))
        new = Curvature(F, product, jnp.ones_like(own.number))
        loss = jnp.where(negative, jnp.nan, loss)
        change = difference(params, local.params)
        return Reply(change, jax.tree.map(jnp.subtract, new, own), new, loss)

    def server(params, state, total):
        return moved(params, total.mean), jax.tree.map(jnp.add, state, total.sum)

    start = lambda params: Curvature(zeros(params), zeros(params), jnp.float32(0))
    return Algorithm(
        client,
        server,
        lambda params, solver: start(params),
        start,
        weighting=weighting,
        whole=True,
        check=lambda solver, task: check_labelled(solver, task, "fedcurv"),
        wrong="not finite, or U - F is below zero by more than rounding",
    )


def _over(what, tree: Tree) -> jax.Array:
    """`what`, as `jnp.max`, over all entries of a tree."""
    return what(jnp.stack([what(x) for x in jax.tree.leaves(tree)]))


def _fisher(local, params: Tree, sampled: bool, by_batch: bool, most: int) -> Tree:
    """The diagonal of the Fisher information over the client's examples."""

    def log_p(params, example, key):
        alone = jax.tree.map(lambda a: a[None], example)
        logits = local.task.predict(params, {}, alone)
        labels = alone[1]
        if sampled:
            labels = jax.random.categorical(key, lax.stop_gradient(logits))
        each = jax.nn.log_softmax(logits)
        return jnp.take_along_axis(each, labels[..., None].astype(jnp.int32), -1).sum()

    def squares(total, examples):
        """`total` and each example's squared gradient."""
        # on CPU a vmapped gradient of a convolution is several times slower than one by one
        at_once = 1 if jax.default_backend() == "cpu" else len(examples[-1])

        def some(total, each):
            *of, real = each
            grads = wide(jax.vmap(jax.grad(log_p), (None, 0, 0))(params, *of))
            here = lambda g: real.reshape(-1, *[1] * (g.ndim - 1))
            kept = lambda g: jnp.square(jnp.where(here(g), g, 0)).sum(0)
            return jax.tree.map(lambda a, g: a + kept(g), total, grads), None

        split = lambda a: a.reshape(-1, at_once, *a.shape[1:])
        return lax.scan(some, total, jax.tree.map(split, examples))[0]

    def add(t, carry):
        total, number = carry
        batch, real, key = local.batch(t)
        if most:
            real = real & (t * len(real) + jnp.arange(len(real)) < most)
        keys = jax.random.split(key, len(real))
        if by_batch:
            of_batch = jax.vmap(log_p, (None, 0, 0))
            some = jnp.maximum(real.sum(), 1)
            mean = lambda params: jnp.where(real, of_batch(params, batch, keys), 0).sum() / some
            grads = wide(jax.grad(mean)(params))
            return jax.tree.map(lambda a, g: a + g**2, total, grads), number + real.any()
        return squares(total, (batch, keys, real)), number + real.sum()

    start = zeros(params), jnp.zeros((), jnp.float32)
    total, number = local.loop(local.batches, add, start)
    return jax.tree.map(lambda a: a / number.astype(a.dtype), total)
