"""Rounds of training, asking and labelling, with a ledger of what was paid for."""

import contextlib
import time
import warnings
import zlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.active import identity, outputs
from jaxdist.active.learner import Learner, Models, make_fit, make_judge, make_look
from jaxdist.active.pool import Pool, check_labels, first
from jaxdist.active.strategies import STRANGER, UNLABELLED, Strategy, View, choose
from jaxdist.checks import check_integer, local_path
from jaxdist.continual.divergence import not_finite
from jaxdist.continual.fingerprints import differences
from jaxdist.training import metrics
from jaxdist.training.lock import Lock

LEDGER, SECONDS = "ledger.jsonl", "seconds.jsonl"

_DRIFT = 0.02
"""The relative difference above which a repeated round's test metrics cause a warning."""

T = TypeVar("T")


def run(
    pool: Pool,
    learner: Learner,
    strategy: Strategy,
    workdir: str | Path,
    *,
    seeds: Sequence[int] = (0,),
    start: int = 20,
    batch: int = 20,
    rounds: int = 9,
    description: Mapping[str, Any] | None = None,
    check_ledger: bool = True,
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
        description: what else a ledger must agree in to be gone on with, in JSON types.
        check_ledger: whether a ledger of other data, another model or another optimizer is refused.
            They are compared up to rounding; pass False if the run's own ledger is refused.

    Returns:
        The ledger's lines, each with its "step" (the round), "labelled" (how many are paid for)
        and, for every seed, the examples "picked", the number of "strangers" among all that are
        labelled, and what the task reports of the test set, as "accuracy".

    Raises:
        ValueError: if the pool is too small, the task cannot give what the strategy needs, the
            ledger is of other arguments, or another run has the workdir; if a label is invalid; if
            training diverges, in which case the ledger keeps the earlier rounds.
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
    workdir = local_path("workdir", workdir)
    parts = _Parts(pool, learner, strategy, seeds, start + rounds * batch)
    now = identity.describe(learner, parts.examples, parts.test, parts.known)
    workdir.mkdir(parents=True, exist_ok=True)
    with Lock(workdir):
        lines = metrics.read(workdir / LEDGER)
        metrics.check_format(workdir / SECONDS)
        if lines:
            _check_same(workdir, lines[0].get("of"), given)
            if check_ledger:
                _check_identity(parts, workdir, lines, now)
        if len(lines) <= rounds:
            header = {"of": given, "identity": now}
            lines = _go_on(parts, workdir, lines, begin, batch, rounds, header)
    lines[0].pop("identity", None)
    if failed := [line["step"] for line in lines[: rounds + 1] if None in line.get("loss", ())]:
        warnings.warn(
            f"{workdir / LEDGER} records a test loss that is not finite in rounds {failed}. Their "
            f"metrics, and the selections that follow them, are meaningless",
            stacklevel=2,
        )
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
    header: dict[str, Any],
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
            line |= parts.judge(models, number)
            ledger.write(line if number else line | header)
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
        self.strategy, self._seeds = strategy, np.array(seeds)
        self.known, self._labels = pool.labels != STRANGER, pool.labels
        self._capacity = capacity
        self._look, self._fit = make_look(learner.task, needs), make_fit(learner, losses=True)
        self._judge = make_judge(learner.task)
        self._keys = jnp.stack([jax.random.key(seed) for seed in seeds])
        whole = lambda source: jax.device_put(source[np.arange(len(source))])
        self.examples, self.test = whole(pool.dataset.train), whole(pool.dataset.test)
        _check_labels(self.examples, strategy)
        _check_classes(pool, self.examples, self.test)

    def fit(self, labelled: np.ndarray, number: int) -> Models:
        """Models that learn of the labelled examples `[S, n]`, but for strangers."""
        indices = np.zeros((len(labelled), self._capacity), np.int32)
        counts = self.known[labelled].sum(1, dtype=np.int32)
        for row, every, count in zip(indices, labelled, counts, strict=True):
            row[:count] = every[self.known[every]]
        models, losses = self._fit(self.examples, self._fold(number, 0), indices, counts)
        if (diverged := not_finite(models[0])).any():
            raise ValueError(
                f"training diverged in round {number} for seeds {self._seeds[diverged].tolist()}: "
                f"the parameters are not finite. The round was not recorded. Check the labelled "
                f"inputs for NaN, or lower the learning rate and use a new workdir"
            )
        if (failed := not_finite(losses)).any():
            warnings.warn(
                f"training losses were not finite in round {number} for seeds "
                f"{self._seeds[failed].tolist()}, although the parameters are",
                stacklevel=2,
            )
        return models

    def judge(self, models: Models, number: int) -> dict[str, list[float]]:
        """What the task reports of the test set, for each seed."""
        reported = self._judge(self.test, models)
        if (failed := ~np.isfinite(reported.get("loss", 0.0))).any():
            raise ValueError(
                f"the test loss is not finite in round {number} for seeds "
                f"{self._seeds[failed].tolist()}. The round was not recorded. Check the test "
                f"inputs for NaN, or lower the learning rate and use a new workdir"
            )
        return reported

    def look(self, models: Models, labelled: np.ndarray, number: int) -> View:
        """What the strategy sees after a round."""
        labels = np.full((len(labelled), len(self._labels)), UNLABELLED, np.int32)
        np.put_along_axis(labels, labelled, self._labels[labelled], 1)
        seen: dict[str, Any] = self._look(self.examples, models, self._fold(number, 1))
        if "committee" in seen and (seen["committee"][:, 0] == seen["committee"][:, 1]).all():
            raise ValueError(
                f"{self.strategy.name}: all members of the committee are equal: allowed is a model "
                f"with dropout"
            )
        if "known" in self.strategy.needs:
            seen["known"] = np.tile(self.known, (len(labelled), 1))
        view = View(self._fold(number, 2), labels == UNLABELLED, labels, **seen)
        if (broken := outputs.not_finite(view, self.strategy.needs) & view.allowed).any():
            warnings.warn(
                f"the model's outputs are not finite for {broken.any(0).sum()} examples of the "
                f"pool, first for example {broken.any(0).argmax()}. They will not be selected; "
                f"check their inputs for NaN",
                stacklevel=2,
            )
        return view._replace(allowed=view.allowed & ~broken)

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


def _check_classes(pool: Pool, train: Any, test: Any) -> None:
    """Raises a ValueError unless what is trained and tested on has valid classes, if it has any."""
    if len(pool.labels) != len(pool.dataset.train):
        raise ValueError(
            f"pool.labels has {len(pool.labels)} labels: expected one for each of the "
            f"{len(pool.dataset.train)} training examples"
        )
    classes = pool.dataset.num_classes
    if not isinstance(train, tuple) or len(train) < 2 or classes < 2:
        return
    if isinstance(y := train[1], jax.Array) and y.ndim == 1 and y.dtype.kind in "iu":
        learned = np.where(pool.labels == STRANGER, 0, y)
        check_labels("dataset.train", learned, classes, strangers=False)
        check_labels("dataset.test", test[1], classes, strangers=False)


def _check_identity(
    parts: _Parts, workdir: Path, lines: Sequence[metrics.Line], now: Mapping[str, Any]
) -> None:
    """Raises a ValueError if the ledger is of other data, another model or another optimizer.

    A ledger of jaxdist 0.2.0 records none of them, so its first round is repeated. Rounding can
    change the result of a whole training, so a difference there is only a warning.
    """
    if "identity" in lines[0]:
        if found := differences(lines[0]["identity"], now):
            found = [each for each in found if "data" in each] or found  # probes use the data
            raise ValueError(
                f"{workdir / LEDGER} belongs to another run ({'; '.join(found)}). Nothing was "
                f"changed; pass another workdir. If only the versions or the devices differ, pass "
                f"check_ledger=False"
            )
        return
    if None in lines[0].get("loss", ()):
        return  # `run` warns of it
    again = parts.judge(parts.fit(np.array(lines[0]["picked"]), 0), 0)
    for name, new in again.items():
        old = np.array(lines[0].get(name, new), float)
        if not np.allclose(new, old, rtol=_DRIFT, atol=0, equal_nan=True):
            warnings.warn(
                f"{workdir / LEDGER} may belong to another model, optimizer or data set: repeating "
                f"round 0 gives {name} {np.mean(new):.4g}, but it records {old.mean():.4g}. If you "
                f"changed one of them, use another workdir; otherwise pass check_ledger=False",
                stacklevel=3,
            )
            return


def _check_same(workdir: Path, old: Any, new: Mapping[str, Any]) -> None:
    """Raises a ValueError unless the ledger is of a run with the same arguments."""
    old = old or {}
    for name in {**old, **new}:
        if old.get(name) != new.get(name):
            raise ValueError(
                f"{workdir / LEDGER} is of {name}={old.get(name)}, not {new.get(name)}: allowed "
                f"are the same arguments, or another workdir"
            )
