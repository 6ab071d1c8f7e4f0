"""Evaluation: of the mean of the workers, of each worker, and of the centre."""

import functools
import itertools
import math
from collections.abc import Callable, Iterable
from typing import Any

import chex
import jax
import jax.numpy as jnp
import numpy as np
from jax.sharding import NamedSharding, PartitionSpec

from jaxdist import models, rules, stacked
from jaxdist._compat import names as old_names
from jaxdist.data import Loader, Source, subsets
from jaxdist.tasks.split import bind
from jaxdist.training import data_record
from jaxdist.training.eval_batches import Batches, largest_array
from jaxdist.training.frozen import abstract_frozen, frozen_weights
from jaxdist.training.progress import Evaluating
from jaxdist.training.run import Run
from jaxdist.training.state import TrainState, abstract
from jaxdist.trees import wide
from jaxdist.workers import unroll

CHUNK = 256
"""Small examples that a worker scores at a time, or a training microbatch if that is more."""

SMALL = 2**21
"""A batch exceeds the training microbatch only while its largest array stays within these bytes."""

OUTPUTS = 2**26
"""Numbers of a task's outputs that a device holds at a time, at most, if an example has no more."""

REESTIMATE_STEPS = 100
"""Training batches of each worker, at most one epoch, that BatchNorm is re-estimated from."""

REESTIMATE_EXAMPLES = 4096
"""`Run.eval_examples` also limits the re-estimation, but never to fewer examples than this."""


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
        argument is called after each batch, and its fourth replaces `frozen_weights(run)`.
    """
    refresh, pool = _reestimation(run)

    def reestimate(whole, statistics, between=_nothing, frozen=None):
        frozen = frozen_weights(run) if frozen is None else frozen
        load, statistics = (
            Loader(run.dataset.train, run.sampler, run.batch_sharding),
            {**statistics},
        )
        for i in range(_reestimation_steps(run)):
            batch = load(i)
            for name, params in whole.items():
                jax.block_until_ready(statistics)  # see "CPU devices" in docs/clusters.md
                shared = params, np.int32(i), frozen
                _, statistics[name] = refresh(shared, statistics[name], batch)
            between()
        return {name: jax.block_until_ready(pool(each)) for name, each in statistics.items()}

    return reestimate


def _reestimation(run: Run) -> tuple[Any, Any]:
    """The programs that add a training batch to each worker's statistics, and that pool them."""
    workers = run.workers

    def refresh(shared, statistics, batch):
        params, count, frozen = shared
        return (), models.reestimate(bind(run.task, frozen), params, statistics, batch, count)

    pool = lambda statistics: stacked.replicate(_pool(statistics), workers.num)
    return workers.spmd(refresh), jax.jit(pool, out_shardings=workers.sharding)


def _reestimation_steps(run: Run) -> int:
    steps = min(REESTIMATE_STEPS, run.sampler.steps_per_epoch)
    if run.eval_examples is None:
        return steps
    examples = max(run.eval_examples, REESTIMATE_EXAMPLES)
    return min(steps, math.ceil(examples / (run.workers.num * run.batch_size)))


def programs(run: Run) -> dict[str, jax.stages.Lowered]:
    """The programs that score a run's models, lowered from shapes.

    "evaluation: prepare" computes the mean and the centre, which stay in memory while the others
    run. "evaluation" scores one of them on a batch, and "evaluation: workers" each worker's own
    model. "evaluation: BatchNorm" and "evaluation: pool" re-estimate statistics. Programs that the
    run does not execute are left out.
    """
    of, state, frozen = _Evaluation(run), abstract(run), abstract_frozen(run)
    own, example = (state.params, state.model_state), data_record.example(run.dataset.test)
    placed = lambda x, place: jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=place)
    prepare = of.prepare.trace(*own, state.opt_state)
    params = jax.tree.map(placed, prepare.out_info[0]["mean"], of.places)
    statistics = jax.tree.map(lambda x: placed(x, run.workers.sharding), prepare.out_info[2])
    lowered = {
        "evaluation: prepare": prepare.lower(),
        "evaluation": of.score.lower(frozen, params, statistics, of.divided.shapes(example)),
    }
    if of.scores_workers:
        batch = of.shared.shapes(example)
        lowered["evaluation: workers"] = of.score_workers.lower(frozen, own, batch)
    if of.reestimates:
        refresh, pool = _reestimation(run)
        training = Batches(run.workers.num, run.batch_size, 1, run.batch_sharding)
        batch, _ = training.shapes(data_record.example(run.dataset.train))
        shared = params, np.int32(0), frozen
        lowered["evaluation: BatchNorm"] = refresh.lower(shared, statistics, batch)
        lowered["evaluation: pool"] = pool.lower(statistics)
    return lowered


def make_evaluate(run: Run) -> Callable[..., dict[str, Any]]:
    """Compiles the evaluation of a run's state, for the models in `run.eval_models`.

    The candidates are scored once, on examples that are divided between the workers, with the
    statistics that `run.batch_norm` asks for. They are the uniform mean of the workers that are
    finite, and the centre if the rule keeps one. Each worker's own model is scored on all test
    examples, with its own BatchNorm statistics. Only the mean is scored on `run.validation`.

    Args:
        run: the run.

    Returns:
        A function of the state that gives "test_<name>" (and "validation_<name>") of the mean for
        each number that the task reports, "consensus_distance", and of its headline what each
        worker has (a list of W, as "worker_accuracies") and, with a centre, what that has
        ("center_accuracy"). Its keyword argument `between()` is called between batches, and may
        raise to end the evaluation; `reestimated(statistics)` receives the candidates' re-estimated
        statistics, by name; `show(Evaluating(done, total))` is told of the batches so far;
        `frozen` replaces `frozen_weights(run)`.
    """
    return _Evaluation(run)


def evaluated(run: Run) -> list[str]:
    """The names of the single numbers that an evaluation gives, without computing any."""
    reported = run.task.report(jax.tree.map(lambda x: np.ones(x.shape), _traced(run)[0]), 1)
    splits = ["test"] if run.validation is None else ["test", "validation"]
    names = [f"{split}_{name}" for split in splits for name in reported] + ["consensus_distance"]
    return names + [run.task.headline.center] * ("center" in _candidate_names(run))


class _Evaluation:
    """The programs and batches of a run's evaluations; calling it evaluates a state.

    Attributes:
        divided: the batches of a candidate, of which each worker has its own.
        shared: the batches of the workers' own models, the same for all.
        places: the shardings of a candidate: each worker holds it as it holds its own parameters.
    """

    def __init__(self, run: Run):
        workers, state = run.workers, abstract(run)
        self.run, self.names = run, _candidate_names(run)
        self.test = subsets.sample(run.dataset.test, run.eval_examples)
        self.validation = run.validation
        if self.validation is not None:
            self.validation = subsets.sample(self.validation, run.eval_examples)
        self.reestimates = run.batch_norm == "reestimate" and bool(state.model_state)
        is_the_mean = workers.num == 1 and not self.reestimates
        self.scores_workers = "workers" in run.eval_models and not is_the_mean

        most, size = largest_batch(run), max(len(self.test), len(self.validation or ()))
        self.divided = Batches.of(workers.mesh, workers.num, size, most, self._block())
        self.shared = Batches.of(workers.mesh, 1, len(self.test), most)

        whole = lambda x: NamedSharding(workers.mesh, PartitionSpec(*x.sharding.spec[1:]))
        self.places = jax.tree.map(whole, state.params)
        everywhere = workers.replicated
        results = dict.fromkeys(self.names, self.places), everywhere, workers.sharding
        self.prepare = jax.jit(self._prepare, out_shardings=results)
        self.score = jax.jit(self._score, out_shardings=everywhere)
        self.score_workers = jax.jit(self._score_workers, out_shardings=everywhere)
        self._first = jax.jit(lambda tree: stacked.worker(tree, 0), out_shardings=everywhere)
        self._reestimate = make_reestimate(run)

    def __call__(
        self,
        state: TrainState,
        *,
        between: Callable[[], None] = _nothing,
        reestimated: Callable[[dict[str, Any]], None] | None = None,
        show: Callable[[Evaluating], None] = _nothing,
        frozen: Any = None,
    ) -> dict[str, Any]:
        frozen = frozen_weights(self.run) if frozen is None else frozen
        task, headline, total = self.run.task, self.run.task.headline, self._count()
        numbers = itertools.count(1)

        def advance() -> None:
            show(Evaluating(done := next(numbers), total))
            if done < total:
                between()

        show(Evaluating(0, total))
        own = state.params, state.model_state
        whole, distance, shared = jax.block_until_ready(self.prepare(*own, state.opt_state))
        statistics = dict.fromkeys(whole, shared)
        if self.reestimates:
            statistics = self._reestimate(whole, statistics, advance, frozen)
            if reestimated is not None:
                reestimated(jax.block_until_ready(self._first(statistics)))

        def report(name: str, source: Source) -> dict[str, float]:
            score = functools.partial(self.score, frozen, whole[name], statistics[name])
            sums = _total(score, self.divided.read(source), advance)
            means = jax.tree.map(lambda each: each.sum(0) / len(source), sums)
            return {key: float(x) for key, x in task.report(means, len(source)).items()}

        result: dict[str, Any] = {f"test_{k}": x for k, x in report("mean", self.test).items()}
        if self.scores_workers:
            result[headline.workers] = self._of_workers(frozen, own, advance)
        elif "workers" in self.run.eval_models:
            result[headline.workers] = [result[headline.test]]
        result["consensus_distance"] = float(np.asarray(distance))
        if "center" in whole:
            result[headline.center] = report("center", self.test)[headline.name]
        if self.validation is not None:
            result |= {f"validation_{k}": x for k, x in report("mean", self.validation).items()}
        return result

    def _of_workers(self, frozen: Any, own: Any, advance: Callable[[], None]) -> list[float]:
        """The primary metric of each worker's own model."""
        task, count = self.run.task, len(self.test)
        score = functools.partial(self.score_workers, frozen, own)
        sums = _total(score, self.shared.read(self.test), advance)
        means = lambda i: jax.tree.map(lambda each: each[i] / count, sums)
        reports = (task.report(means(i), count) for i in range(self.run.workers.num))
        return [float(reported[task.headline.name]) for reported in reports]

    def _count(self) -> int:
        """The batches of one evaluation."""
        return (
            len(self.names) * self.divided.count(self.test)
            + (0 if self.validation is None else self.divided.count(self.validation))
            + (self.shared.count(self.test) if self.scores_workers else 0)
            + (_reestimation_steps(self.run) if self.reestimates else 0)
        )

    def _block(self) -> int:
        """Consecutive examples that go to one worker. Results depend on it with local BatchNorm."""
        run = self.run
        if run.batch_norm != "local":
            return 1
        chunk = min(len(self.test), max(CHUNK, run.batch_size // run.microbatches))
        return math.ceil(chunk / run.workers.num)

    def _prepare(self, params: Any, model_state: Any, opt_state: Any) -> tuple[Any, Any, Any]:
        """The candidates, the consensus distance, and the candidates' statistics `[W, ...]`."""
        whole = {k: x for k, x in candidates(params, opt_state).items() if k in self.names}
        chex.assert_trees_all_equal_shapes(whole["mean"], *whole.values())
        num = self.run.workers.num
        statistics = stacked.replicate(stacked.mean(model_state), num) if model_state else {}
        if self.run.batch_norm == "local":
            finite = lambda own, other: jnp.where(jnp.isfinite(own), own, other)
            statistics = jax.tree.map(finite, model_state, statistics)
        return whole, stacked.consensus_distance(params), statistics

    def _score(self, frozen: Any, params: Any, statistics: Any, batch: Any) -> Any:
        """The sums `[W, ...]` of one candidate on each worker's own batch."""
        one = lambda shared, *own: ((), self._sums(*shared, *own))
        return self.run.workers.spmd(one)((frozen, params), statistics, batch)[1]

    def _score_workers(self, frozen: Any, own: Any, batch: Any) -> Any:
        """The sums `[W, ...]` of each worker's own model on the same batch."""
        one = lambda shared, own: ((), self._sums(shared[0], own[0], own[1], shared[1]))
        return self.run.workers.spmd(one)((frozen, jax.tree.map(lambda a: a[0], batch)), own)[1]

    def _sums(self, frozen: Any, params: Any, model_state: Any, batch: Any) -> Any:
        def forward(frozen, params, model_state, examples, real):
            return _summed(bind(self.run.task, frozen).measure(params, model_state, examples), real)

        each = unroll(forward) if self.run.local == "unroll" else forward
        return each(frozen, params, model_state, *batch)


def _total(score: Callable[[Any], Any], batches: Iterable[Any], advance: Callable[[], None]) -> Any:
    """The sum of `score(batch)`, in float64 as int32 would wrap. Reading overlaps with scoring."""
    total = running = None
    for batch in itertools.chain(batches, [None]):
        if running is not None:
            sums = jax.tree.map(lambda x: np.asarray(x, np.float64), running)
            total = sums if total is None else jax.tree.map(np.add, total, sums)
            advance()
        running = None if batch is None else score(batch)
    return total


def _candidate_names(run: Run) -> list[str]:
    has_center = rules.center(abstract(run).opt_state) is not None
    return ["mean", "center"] if has_center and "center" in run.eval_models else ["mean"]


def _first_worker(shapes: Any) -> Any:
    return jax.tree.map(lambda x: jax.ShapeDtypeStruct(x.shape[1:], x.dtype), shapes)


def largest_batch(run: Run) -> int:
    """The examples that a worker scores at a time: its training microbatch, more if they are small.

    The forward pass then needs less memory than the training step, or a few times `SMALL`.
    """
    _, outputs, largest = _traced(run)
    parts = run.workers.mesh.shape.get("fsdp", 1)
    most = max(run.batch_size // run.microbatches, min(CHUNK, SMALL // max(largest, 1)))
    most = min(most, max(OUTPUTS // max(outputs, 1), 1) * parts)
    return most - most % parts or most


def _traced(run: Run) -> tuple[dict[str, jax.ShapeDtypeStruct], int, int]:
    """Of one example: the shapes of its sums, its outputs' size, and its largest array's bytes."""
    state = abstract(run)

    def of_one(frozen, params, model_state, batch):
        task = bind(run.task, frozen)
        outputs = () if task.predict is None else task.predict(params, model_state, batch)
        return _summed(task.measure(params, model_state, batch), np.ones(1, bool)), outputs

    model = _first_worker((state.params, state.model_state))
    trace = jax.make_jaxpr(of_one, return_shape=True)
    frozen = jax.tree.map(lambda x: x.update(sharding=None), abstract_frozen(run))
    program, (sums, outputs) = trace(frozen, *model, data_record.example(run.dataset.test))
    return sums, sum(x.size for x in jax.tree.leaves(outputs)), largest_array(program.jaxpr)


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


old_names.keep(__name__)
