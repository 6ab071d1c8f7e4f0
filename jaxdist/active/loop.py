"""Rounds of training, asking and labelling, with a ledger of what was paid for."""

import contextlib
import time
import zlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.active.learner import Learner, Models, make_fit, make_judge, make_look
from jaxdist.active.pool import Pool, first
from jaxdist.active.strategies import STRANGER, UNLABELLED, Strategy, View, choose
from jaxdist.checks import check_integer
from jaxdist.training import metrics
from jaxdist.training.lock import Lock

LEDGER, SECONDS = "ledger.jsonl", "seconds.jsonl"

T = TypeVar("T")


def run(
    pool: Pool,
    learner: Learner,
    strategy: Strategy,
    workdir: Path,
    *,
    seeds: Sequence[int] = (0,),
    start: int = 20,
    batch: int = 20,
    rounds: int = 9,
    description: Mapping[str, Any] | None = None,
) -> list[metrics.Line]:
    """Labels examples in rounds, as a strategy asks for them; all seeds go at once.

    The ledger, `ledger.jsonl`, has a line a round. A round depends on what is labelled, its number
    and the seed alone, so the same command goes on where it was stopped, with more rounds too, and
    the file is the same as if it had not been. `seconds.jsonl` says how long each round took.

    Args:
        pool: the examples and their hidden labels.
        learner: the model and how it is trained.
        strategy: one of `STRATEGIES`, or one's own.
        workdir: folder of the ledger; it is made if need be.
        seeds: one pool, model and choice for each.
        start: examples that are labelled before the first round, see `pool.first`.
        batch: examples that are labelled in each round.
        rounds: after the first training.
        description: what else a ledger must agree in to be gone on with, in JSON types, as the
            model and the optimizer, which have no names.

    Returns:
        The ledger's lines, each with its "step" (the round), "labelled" (how many are paid for)
        and, for every seed, the examples "picked", the number of "strangers" among all that are
        labelled, and what the task reports of the test set, as "accuracy".

    Raises:
        ValueError: if the pool is too small, the task cannot give what the strategy needs, the
            ledger is of other arguments, or another run has the workdir.
    """
    check_integer("batch", batch, 1)
    check_integer("rounds", rounds, 0)
    num = len(pool.labels)
    check_integer("start + rounds * batch", start + rounds * batch, 1, num, ", the examples")
    begin = np.stack([first(pool, seed, start) for seed in seeds])
    needs = {name: dict(options) for name, options in strategy.needs.items()}
    given = {"seeds": [*seeds], "start": start, "batch": batch, "steps": learner.steps}
    given |= {"batch_size": learner.batch_size, "examples": num, "needs": needs}
    given |= {"strategy": strategy.name, "checkpoints": learner.checkpoints}
    given |= {"labels_crc32": zlib.crc32(np.asarray(pool.labels, np.int32).tobytes())}
    given = metrics.plain(given | dict(description or {}))
    workdir.mkdir(parents=True, exist_ok=True)
    with Lock(workdir):
        lines = metrics.read(workdir / LEDGER)
        metrics.check_format(workdir / SECONDS)
        if lines:
            _check_same(workdir, lines[0].get("of"), given)
        if len(lines) <= rounds:
            parts = _Parts(pool, learner, strategy, seeds, start + rounds * batch)
            lines = _go_on(parts, workdir, lines, begin, batch, rounds, given)
    return lines[: rounds + 1]


def replay(pool: Pool, learner: Learner, strategy: Strategy, lines: Sequence[metrics.Line]) -> View:
    """What a strategy saw when it chose the examples of the last of these lines.

    Args:
        pool: as of the run.
        learner: likewise.
        strategy: likewise; another one, to see what that would have been given.
        lines: of the ledger, from the first on, two at least.

    Returns:
        The view of all seeds, as `choose` takes it.

    Raises:
        ValueError: if there is one line or none, as the start is not chosen by a strategy.
    """
    check_integer("len(lines)", len(lines), 2)
    labelled = np.concatenate([line["picked"] for line in lines[:-1]], 1)
    parts = _Parts(pool, learner, strategy, lines[0]["of"]["seeds"], labelled.shape[1])
    number = len(lines) - 2
    return parts.look(parts.fit(labelled, number), labelled, number)


def _go_on(
    parts: "_Parts",
    workdir: Path,
    lines: list[metrics.Line],
    begin: np.ndarray,
    batch: int,
    rounds: int,
    given: dict[str, Any],
) -> list[metrics.Line]:
    """The rounds that are not in the ledger yet."""
    labelled = np.concatenate([begin[:, :0], *(line["picked"] for line in lines)], 1)
    models = parts.fit(labelled, len(lines) - 1) if lines else None  # once more, as it was
    with contextlib.ExitStack() as files:
        ledger, times = (
            files.enter_context(contextlib.closing(metrics.MetricsWriter(path, len(lines) - 1)))
            for path in (workdir / LEDGER, workdir / SECONDS)
        )
        for number in range(len(lines), rounds + 1):
            seconds: dict[str, Any] = {"step": number}
            picked = begin
            if number:
                view = _timed(seconds, "look", parts.look, models, labelled, number - 1)
                picked = _timed(seconds, "select", choose, parts.strategy, view, batch)
            labelled = np.concatenate([labelled, picked], 1)
            models = _timed(seconds, "fit", parts.fit, labelled, number)
            times.write(seconds)
            line = {"step": number, "labelled": labelled.shape[1], "picked": picked}
            line["strangers"] = (~parts.known[labelled]).sum(1)
            line |= parts.judge(parts.test, models)
            ledger.write(line if number else line | {"of": given})
            lines.append(ledger.last)
    return lines


def _timed(seconds: dict[str, Any], name: str, function: Callable[..., T], *args: Any) -> T:
    """What the function gives, once it is there; how long that took is written down."""
    began = time.perf_counter()
    result = jax.block_until_ready(function(*args))
    seconds[name] = time.perf_counter() - began
    return result


class _Parts:
    """The compiled parts of a round, and what they are called with."""

    def __init__(
        self, pool: Pool, learner: Learner, strategy: Strategy, seeds: Sequence[int], capacity: int
    ):
        needs = {name: of for name, of in strategy.needs.items() if name != "known"}
        self.strategy = strategy
        self.known, self._labels = pool.labels != STRANGER, pool.labels
        self._capacity = capacity
        self._look, self._fit = make_look(learner.task, needs), make_fit(learner)
        self.judge = make_judge(learner.task)
        self._keys = jnp.stack([jax.random.key(seed) for seed in seeds])
        whole = lambda source: jax.device_put(source[np.arange(len(source))])
        self._examples, self.test = whole(pool.dataset.train), whole(pool.dataset.test)
        _check_labels(self._examples, strategy)

    def fit(self, labelled: np.ndarray, number: int) -> Models:
        """Models that learn of the labelled examples `[S, n]`, but for strangers."""
        indices = np.zeros((len(labelled), self._capacity), np.int32)
        counts = self.known[labelled].sum(1, dtype=np.int32)
        for row, every, count in zip(indices, labelled, counts, strict=True):
            row[:count] = every[self.known[every]]
        return self._fit(self._examples, self._fold(number, 0), indices, counts)

    def look(self, models: Models, labelled: np.ndarray, number: int) -> View:
        """What the strategy sees after a round."""
        labels = np.full((len(labelled), len(self._labels)), UNLABELLED, np.int32)
        np.put_along_axis(labels, labelled, self._labels[labelled], 1)
        seen: dict[str, Any] = self._look(self._examples, models, self._fold(number, 1))
        if "committee" in seen and (seen["committee"][:, 0] == seen["committee"][:, 1]).all():
            raise ValueError(
                f"{self.strategy.name}: all members of the committee are equal: allowed is a model "
                f"with dropout"
            )
        if "known" in self.strategy.needs:
            seen["known"] = np.tile(self.known, (len(labelled), 1))
        return View(self._fold(number, 2), labels == UNLABELLED, labels, **seen)

    def _fold(self, number: int, use: int) -> jax.Array:
        """A key for each seed, of the round and what it is for."""
        fold = lambda key: jax.random.fold_in(jax.random.fold_in(key, number), use)
        return jax.vmap(fold)(self._keys)


def _check_labels(examples: Any, strategy: Strategy) -> None:
    """Raises a ValueError unless the y of examples (x, y, ...) is of the kind that is looked at."""
    kinds = {"probs": 1, "committee": 1, "deviations": 1, "rankings": 2}
    wanted = {kinds[need] for need in strategy.needs if need in kinds}
    if wanted and isinstance(examples, tuple) and np.ndim(examples[1]) not in wanted:
        raise ValueError(
            f"y of shape {list(np.shape(examples[1]))}: allowed is "
            f"{'one class an example' if 1 in wanted else 'a list of grades'} with {strategy.name}"
        )


def _check_same(workdir: Path, old: Any, new: Mapping[str, Any]) -> None:
    """Raises a ValueError unless the ledger is of a run with the same arguments."""
    old = old or {}
    for name in {**old, **new}:
        if old.get(name) != new.get(name):
            raise ValueError(
                f"{workdir / LEDGER} is of {name}={old.get(name)}, not {new.get(name)}: allowed "
                f"are the same arguments, or another workdir"
            )
