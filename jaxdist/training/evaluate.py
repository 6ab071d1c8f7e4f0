"""Evaluation on the test set: of the mean of the workers, of each worker, and of the centre."""

import functools
from collections.abc import Callable, Iterator
from typing import Any

import chex
import jax
import jax.numpy as jnp
import numpy as np
from jax import lax
from jax.sharding import NamedSharding, PartitionSpec

from jaxdist import collectives, models, rules, stacked
from jaxdist.data import Loader
from jaxdist.training.run import Run
from jaxdist.training.state import TrainState, abstract, initial_model
from jaxdist.trees import wide
from jaxdist.workers import unroll

CHUNK = 256
"""Test examples that a worker evaluates at a time, or a training microbatch if that is more."""

OUTPUTS = 2**26
"""Numbers of a task's outputs that a device holds at a time, at most, if an example has no more."""

REESTIMATE_STEPS = 100
"""Training batches of each worker, at most one epoch, that BatchNorm is re-estimated from."""


def candidates(params: Any, opt_state: Any) -> dict[str, Any]:
    """The parameters that stand for all workers.

    Args:
        params: the workers' parameters, `[W, ...]`.
        opt_state: their optimizer and rule states, `[W, ...]`.

    Returns:
        "mean": the uniform mean of the workers that are finite; "center", if the rule keeps one.
    """
    points = {"mean": stacked.mean(params)}
    if (center := rules.center(opt_state)) is not None:
        points["center"] = jax.tree.map(_whole, center, stacked.mean(center), points["mean"])
    return points


def _whole(rows: jax.Array, mean: jax.Array, like: jax.Array) -> jax.Array:
    """The mean of what workers have `[W, ...]`, or what it makes together if they have shares."""
    at = next((i for i, n in enumerate(like.shape) if mean.shape[i] != n), None)
    return mean if at is None else jnp.moveaxis(rows, 0, at + 1).reshape(like.shape)


def _nothing(*_: Any) -> None:
    pass


def make_reestimate(run: Run) -> Callable[..., dict[str, Any]]:
    """Compiles what re-estimates the candidates' BatchNorm statistics.

    Args:
        run: the run.

    Returns:
        A function of the candidates' parameters and any statistics `[W, ...]`, by name. It gives
        those of the first training batches of all workers, the same for each. Its optional third
        argument is called after each batch.
    """
    workers, num, task = run.workers, run.workers.num, run.task

    def refresh(shared, statistics, batch):
        """Takes one more training batch into the candidates' BatchNorm statistics."""
        whole, count = shared
        return (), {
            name: models.reestimate(task, params, statistics[name], batch, count)
            for name, params in whole.items()
        }

    refresh = workers.spmd(refresh)
    pool = jax.jit(lambda s: stacked.replicate(_pool(s), num), out_shardings=workers.sharding)

    def reestimate(whole, statistics, between=_nothing):
        load = Loader(run.dataset.train, run.sampler, run.batch_sharding)
        for i in range(min(REESTIMATE_STEPS, run.sampler.steps_per_epoch)):
            _, statistics = refresh((whole, i), statistics, load(i))
            jax.block_until_ready(statistics)
            between()
        return pool(statistics)

    return reestimate


def programs(run: Run) -> tuple[Callable, Callable]:
    """Compiles the two programs of an evaluation.

    Returns:
        `prepare(params, model_state, opt_state)`, which gives ((the candidates, the consensus
        distance), (their statistics, sums that are zero)), and `score((candidates, chunk), (params,
        model_state), statistics, sums)`, which adds a chunk of the test set to the sums; both of
        all workers.
    """
    workers, num, task = run.workers, run.workers.num, run.task
    sums, most = _shapes(run)
    zeros = jax.tree.map(lambda x: jnp.zeros((num, *x.shape), x.dtype), sums)

    def prepare(params, model_state, opt_state):
        whole = candidates(params, opt_state)
        chex.assert_trees_all_equal_shapes(whole["mean"], *whole.values())
        average = stacked.replicate(stacked.mean(model_state), num) if model_state else {}
        statistics = average
        if run.batch_norm == "local":
            finite = lambda own, other: jnp.where(jnp.isfinite(own), own, other)
            statistics = jax.tree.map(finite, model_state, average)
        shared = whole, stacked.consensus_distance(params)
        totals = dict.fromkeys(["own", *whole], zeros)
        return shared, (dict.fromkeys(whole, statistics), totals)

    def forward(params, model_state, batch, real):
        of = lambda part: _summed(task.measure(params, model_state, part[0]), part[1])
        if len(real) <= most:
            return of((batch, real))
        rows = next(n for n in range(most, 0, -1) if len(real) % n == 0)
        parts = jax.tree.map(lambda a: a.reshape(-1, rows, *a.shape[1:]), (batch, real))
        return jax.tree.map(lambda each: each.sum(0, dtype=each.dtype), lax.map(of, parts))

    if run.local == "unroll":
        forward = unroll(forward)

    def score(shared, own, statistics, totals):
        whole, chunk = shared
        me = collectives.index(workers.axis)
        part = jax.tree.map(lambda a: a.reshape(num, -1, *a.shape[1:])[me], chunk)
        batch, real = chunk
        scores = {"own": forward(own[0], own[1], batch, real)}
        for name, params in whole.items():
            scores[name] = forward(params, statistics[name], part[0], part[1])
        return (), jax.tree.map(jnp.add, totals, scores)

    places: Any = workers.replicated, workers.sharding
    if workers.mesh.size > workers.mesh.shape["worker"]:
        state = abstract(run)
        shapes = jax.eval_shape(prepare, state.params, state.model_state, state.opt_state)
        places = jax.tree.map(lambda x: x.sharding, placed(run, shapes))
    return jax.jit(prepare, out_shardings=places), workers.spmd(score, donate_argnums=3)


def placed(run: Run, shapes: tuple[Any, Any]) -> tuple[Any, Any]:
    """The shapes of what `prepare` gives, where they lie.

    What all workers share is with each of them, split over its devices as its own parameters are.
    """
    workers = run.workers

    def one(x, sharding):
        return jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=sharding)

    def whole(x):
        like = workers.shardings(jax.ShapeDtypeStruct((workers.num, *x.shape), x.dtype))
        return one(x, NamedSharding(like.mesh, PartitionSpec(*like.spec[1:])))

    own = jax.tree.map(lambda x: one(x, workers.sharding), shapes[1])
    return jax.tree.map(whole, shapes[0]), own


def make_evaluate(run: Run) -> Callable[..., dict[str, Any]]:
    """Compiles the evaluation of a run's state.

    Each worker evaluates its own parameters, with its own BatchNorm statistics, on the whole test
    set, and on its part of it the candidates: the uniform mean of the workers that are finite, and
    the centre if the rule keeps one, with the statistics that `run.batch_norm` asks for.

    Args:
        run: the run.

    Returns:
        A function of the state that gives "test_<name>" of the mean for each number that the task
        reports, "consensus_distance", and of its headline what each worker has (a list of W, as
        "worker_accuracies") and, with a centre, what that has ("center_accuracy"). Its keyword
        argument `between()` is called between batches, and may raise to end the evaluation;
        `reestimated(statistics)` receives the candidates' re-estimated statistics, by name.
    """
    workers, num, task = run.workers, run.workers.num, run.task
    prepare, score = programs(run)
    reestimate = make_reestimate(run)
    gather = jax.jit(lambda totals: totals, out_shardings=workers.replicated)
    cleared = jax.jit(lambda t: jax.tree.map(jnp.zeros_like, t), out_shardings=workers.sharding)
    first = jax.jit(lambda tree: stacked.worker(tree, 0), out_shardings=workers.replicated)

    def evaluate(state: TrainState, *, between=_nothing, reestimated=None):
        own = (state.params, state.model_state)
        (whole, distance), (statistics, totals) = prepare(*own, state.opt_state)
        if run.batch_norm == "reestimate" and state.model_state:
            statistics = reestimate(whole, statistics, between)
            if reestimated is not None:
                reestimated(first(statistics))
        sums = jax.tree.map(lambda a: np.zeros(a.shape), totals)
        for number, chunk in enumerate(_chunks(run)):
            if number:
                between()
                totals = cleared(totals)
            _, totals = score((whole, chunk), own, statistics, totals)
            jax.block_until_ready(totals)  # see "CPU devices" in docs/clusters.md
            add = lambda so_far, more: so_far + np.asarray(more, np.float64)  # int32 would wrap
            sums = jax.tree.map(add, sums, gather(totals))
        count = len(run.dataset.test)
        means = jax.tree.map(lambda a: a / count, sums)
        headline = task.headline
        of = lambda means: task.report(means, count)[headline.name]
        added = lambda a: functools.reduce(np.add, a)
        whole_means = {name: jax.tree.map(added, means[name]) for name in whole}
        reported = task.report(whole_means["mean"], count)
        result: dict[str, Any] = {f"test_{name}": float(x) for name, x in reported.items()}
        each = [jax.tree.map(lambda a, i=i: a[i], means["own"]) for i in range(num)]
        result[headline.workers] = [float(of(own)) for own in each]
        result["consensus_distance"] = float(np.asarray(distance))
        if "center" in whole:
            result[headline.center] = float(of(whole_means["center"]))
        return result

    return evaluate


def evaluated(run: Run) -> list[str]:
    """The names of the single numbers that an evaluation gives, without computing any."""
    means = jax.tree.map(lambda x: np.ones(x.shape), _shapes(run)[0])
    task = run.task
    names = [f"test_{name}" for name in task.report(means, 1)] + ["consensus_distance"]
    opt_state = jax.eval_shape(lambda: run.tx.init(initial_model(run)[0]))
    return names + [task.headline.center] * (rules.center(opt_state) is not None)


def _shapes(run: Run) -> tuple[dict[str, jax.ShapeDtypeStruct], int]:
    """The shapes of what is summed over the test set; how many examples are taken at a time."""
    batch, task = run.dataset.test[np.zeros(1, np.int64)], run.task

    def of_one():
        model = initial_model(run)
        outputs = () if task.predict is None else task.predict(*model, batch)
        return _summed(task.measure(*model, batch), np.ones(1, bool)), outputs

    sums, outputs = jax.eval_shape(of_one)
    numbers = sum(x.size for x in jax.tree.leaves(outputs))
    each = max(OUTPUTS // max(numbers, 1), 1)
    return sums, each * run.workers.mesh.shape.get("fsdp", 1)


def _summed(measured: dict[str, jax.Array], real: jax.Array | np.ndarray) -> dict[str, jax.Array]:
    """The sums over the examples that are real: of integers in int32, else in float32 or wider."""
    for name, x in measured.items():
        if jnp.shape(x)[:1] != real.shape:
            raise ValueError(
                f"the task's measure {name!r} of shape {list(jnp.shape(x))} for {len(real)} "
                f"examples: allowed is one row for each, [B, ...]"
            )

    def one(x):
        x = x.astype(jnp.promote_types(x.dtype, jnp.int32)) if x.dtype.kind in "biu" else wide(x)
        return jnp.where(real.reshape(-1, *[1] * (x.ndim - 1)), x, 0).sum(0, dtype=x.dtype)

    return jax.tree.map(one, measured)


def chunk_shapes(run: Run) -> tuple[Any, jax.ShapeDtypeStruct]:
    """What a chunk (batch, real) of the test set looks like, on all devices."""
    size, place = _chunk_size(run), run.workers.replicated
    one = jax.tree.map(np.asarray, run.dataset.test[np.zeros(1, np.int64)])
    of = lambda x: jax.ShapeDtypeStruct((size, *x.shape[1:]), x.dtype, sharding=place)
    return jax.tree.map(of, one), jax.ShapeDtypeStruct((size,), bool, sharding=place)


def _chunk_size(run: Run) -> int:
    num = run.workers.num
    most = max(CHUNK, run.batch_size // run.microbatches)
    return num * -(-min(len(run.dataset.test), most) // num)


def _chunks(run: Run) -> Iterator[tuple[Any, np.ndarray]]:
    """The test set in chunks (batch, real) of one size that W divides; the last one is padded."""
    source, size = run.dataset.test, _chunk_size(run)
    for start in range(0, len(source), size):
        index = np.arange(start, start + size)
        real = index < len(source)
        yield source[np.where(real, index, 0)], real


def _pool(statistics: Any) -> Any:
    """BatchNorm statistics of all the workers' examples from those of each, `[W, ...]`.

    mean = mean_i mean_i;  var = mean_i var_i + mean_i (mean_i - mean)^2
    """
    if not isinstance(statistics, dict):
        return statistics.mean(0)
    if statistics.keys() != {"mean", "var"}:
        return {name: _pool(child) for name, child in statistics.items()}
    mean, var = statistics["mean"], statistics["var"]
    return {"mean": mean.mean(0), "var": var.mean(0) + mean.var(0)}
