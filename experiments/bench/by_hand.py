"""What the benchmark's step costs with nothing around it: written by hand, with JAX alone.

The equations of some rules, and a step of the benchmark's CNN under them (`ByHand`). What is slower
than this is ours to mend; its matrix products alone (`ByHand.products`) are the limit.
"""

import time
from collections.abc import Callable

import jax
import jax.numpy as jnp
import numpy as np
import optax
from jax import lax
from jax.sharding import NamedSharding
from jax.sharding import PartitionSpec as P

from experiments.bench import common, matmuls
from jaxdist.collectives import Axis
from jaxdist.preflight.flops import flops


class ByHand:
    """Steps of the CNN on demand, a worker on each device: SGD with Nesterov momentum, and a rule.

    Args:
        weights: the first parameters by name, as `common.Stepper.weights` has them.
        data: images `[batches, W, B, ...]` and labels.
        sgd: the arguments of `optax.sgd`.
        rule: one of `RULES`, or None.
    """

    def __init__(
        self,
        weights: dict[str, np.ndarray],
        data: tuple[np.ndarray, np.ndarray],
        sgd: dict[str, float],
        rule: str | None,
    ):
        x, y = data
        mesh = jax.make_mesh((x.shape[1],), ("worker",))
        place = NamedSharding(mesh, P("worker"))
        self._batches = [
            (jax.device_put(a, place), jax.device_put(b, place)) for a, b in zip(x, y, strict=True)
        ]
        links = [optax.sgd(**sgd, nesterov=True)]
        if rule is not None:
            links.append(RULES[rule]("worker", guarded=False))
        tx = optax.with_extra_args_support(optax.chain(*links))

        def worker(t, own, x, y):
            params, state = jax.tree.map(lambda a: a[0], own)
            value, grad = jax.value_and_grad(_loss)(params, x[0], y[0])
            updates, state = tx.update(grad, state, params, step=t, grad=grad)
            own = optax.apply_updates(params, updates), state
            return t + 1, jax.tree.map(lambda a: a[None], own), value[None]

        spread = P("worker")
        mapped = jax.shard_map(
            worker,
            mesh=mesh,
            in_specs=(P(), spread, spread, spread),
            out_specs=(P(), spread, spread),
            check_vma=False,
        )
        self._step = jax.jit(mapped, donate_argnums=1)
        own = weights, tx.init(weights)
        stack = lambda a: jax.device_put(np.stack([np.asarray(a)] * x.shape[1]), place)
        self._state = jnp.int32(0), jax.tree.map(stack, own)

    def __call__(self, steps: int) -> float:
        """Takes `steps` steps; the seconds that took."""
        began, before = time.perf_counter(), None
        for t in range(steps):
            *self._state, loss = self._step(*self._state, *self._batches[t % len(self._batches)])
            if before is not None:  # as in `common.Stepper`
                jax.block_until_ready(before)
            before = loss
        jax.block_until_ready(self._state)
        return time.perf_counter() - began

    def products(self) -> Callable[[int], float]:
        """A side with the step's multiplications alone, as square matrices that stay in a cache."""
        x, y = self._batches[0]
        one = [np.asarray(a)[0] for a in (x, y)]
        needed = flops(jax.make_jaxpr(jax.grad(_loss))(self.weights()[0], *one))
        return matmuls.limit(len(x) * needed, [*x.sharding.mesh.devices.flat])

    def weights(self) -> list[dict[str, np.ndarray]]:
        """The parameters of each worker by name."""
        params = jax.tree.map(np.asarray, self._state[1][0])
        return [{k: v[i] for k, v in params.items()} for i in range(len(self._batches[0][1]))]


def _loss(params: dict[str, jax.Array], x: jax.Array, y: jax.Array) -> jax.Array:
    for layer in ("conv1", "conv2"):
        x = lax.conv_general_dilated(
            x, params[f"{layer}/kernel"], (1, 1), "SAME", dimension_numbers=("NHWC", "HWIO", "NHWC")
        )
        x = jax.nn.relu(x + params[f"{layer}/bias"][None, None, None])
        batch, height, width, channels = x.shape
        x = x.reshape(batch, height // 2, 2, width // 2, 2, channels).max((2, 4))
    x = x.reshape(len(x), -1) @ params["dense/kernel"] + params["dense/bias"][None]
    x = jax.nn.relu(x) @ params["head/kernel"] + params["head/bias"][None]
    return optax.softmax_cross_entropy_with_integer_labels(x, y).mean()


def _when_due(step, sync, updates, state, params):
    keep = lambda updates, state, params: (updates, state)
    return lax.cond((step + 1) % common.PERIOD == 0, sync, keep, updates, state, params)


def local_sgd(axis: Axis, guarded: bool) -> optax.GradientTransformationExtraArgs:
    """A mean of the parameters every PERIOD steps."""
    mean = _guarded_mean if guarded else _mean

    def sync(updates, state, params):
        x = jax.tree.map(jnp.add, params, updates)
        return jax.tree.map(jnp.subtract, mean(x, x, axis), params), state

    def update(updates, state, params, *, step, **_):
        return _when_due(step, sync, updates, state, params)

    return optax.GradientTransformationExtraArgs(lambda params: (), update)


def mgrawa(axis: Axis, guarded: bool) -> optax.GradientTransformationExtraArgs:
    """The equations of `rules.mgrawa` with its defaults."""
    mean = _guarded_mean if guarded else _mean

    def init(params):
        return {"norm": jnp.float32(0), "count": jnp.int32(0), "center": params}

    def sync(updates, state, params):
        x = jax.tree.map(jnp.add, params, updates)
        center = mean(x, x, axis, (1 - 0.85 ** state["count"]) / state["norm"])
        new = jax.tree.map(lambda a, c: a + 0.5 * (c - a), x, center)
        state = {"norm": jnp.float32(0), "count": jnp.int32(0), "center": center}
        return jax.tree.map(jnp.subtract, new, params), state

    def update(updates, state, params, *, step, grad, **_):
        norm = sum(jnp.sqrt(jnp.square(g).sum()) for g in jax.tree.leaves(grad))
        norm = 0.85 * state["norm"] + 0.15 * norm
        state = {**state, "norm": norm, "count": state["count"] + 1}
        pull = lambda u, p, c: u + 0.01 / common.PERIOD * (c - (p + u))
        updates = jax.tree.map(pull, updates, params, state["center"])
        return _when_due(step, sync, updates, state, params)

    return optax.GradientTransformationExtraArgs(init, update)


def diloco(axis: Axis, guarded: bool) -> optax.GradientTransformationExtraArgs:
    """The equations of `rules.diloco` with its defaults."""
    mean = _guarded_mean if guarded else _mean

    def init(params):
        return {"anchor": params, "momentum": jax.tree.map(jnp.zeros_like, params)}

    def sync(updates, state, params):
        x = jax.tree.map(jnp.add, params, updates)
        apart = mean(jax.tree.map(jnp.subtract, state["anchor"], x), x, axis)
        momentum = jax.tree.map(lambda m, d: 0.9 * m + d, state["momentum"], apart)
        move = lambda a, d, m: a - 0.7 * (d + 0.9 * m)
        anchor = jax.tree.map(move, state["anchor"], apart, momentum)
        state = {"anchor": anchor, "momentum": momentum}
        return jax.tree.map(jnp.subtract, anchor, params), state

    def update(updates, state, params, *, step, **_):
        return _when_due(step, sync, updates, state, params)

    return optax.GradientTransformationExtraArgs(init, update)


def dpsgd(axis: Axis, guarded: bool) -> optax.GradientTransformationExtraArgs:
    """Each worker and its two neighbours on a ring, in equal parts, every PERIOD steps."""
    name = axis if isinstance(axis, str) else axis[1]
    ring = range(common.WORKERS)

    def sync(updates, state, params):
        x = jax.tree.map(jnp.add, params, updates)
        total = x
        for apart in (1, -1):
            pairs = [(i, (i + apart) % len(ring)) for i in ring]
            theirs = lax.ppermute(x, name, pairs)  # noqa: TID251, it is what rules are measured against
            if guarded:
                good = jnp.isfinite(optax.tree.norm(theirs))
                theirs = jax.tree.map(lambda a, b, good=good: jnp.where(good, a, b), theirs, x)
            total = jax.tree.map(jnp.add, total, theirs)
        return jax.tree.map(lambda total, p: total / 3 - p, total, params), state

    def update(updates, state, params, *, step, **_):
        return _when_due(step, sync, updates, state, params)

    return optax.GradientTransformationExtraArgs(lambda params: (), update)


def _mean(tree, x, axis, weight=None):
    if weight is None:
        return lax.pmean(tree, axis)  # noqa: TID251, it is what rules are measured against
    total = _sum(weight, axis)
    return jax.tree.map(lambda s: s / total, _sum(_scaled(weight, tree), axis))


def _guarded_mean(tree, x, axis, weight=1.0):
    good = jnp.isfinite(optax.tree.norm(x))
    weight = jnp.where(good, weight, 0)
    tree = jax.tree.map(lambda a: jnp.where(good, a, 0), tree)
    return _mean(tree, x, axis, weight)


def _sum(tree, axis):
    return lax.psum(tree, axis)  # noqa: TID251, it is what rules are measured against


def _scaled(by, tree):
    return jax.tree.map(lambda x: by * x, tree)


RULES = {"local_sgd": local_sgd, "mgrawa": mgrawa, "diloco": diloco, "dpsgd": dpsgd}
