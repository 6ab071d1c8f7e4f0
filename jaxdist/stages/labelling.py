"""Simulated active learning: each stage is a labelling round."""

import dataclasses
from collections.abc import Mapping
from typing import Any, ClassVar

import jax.numpy as jnp
import numpy as np

from jaxdist.active import STRATEGIES, UNLABELLED, Strategy, View, scoring
from jaxdist.checks import check_integer
from jaxdist.data.subsets import Subset, sample
from jaxdist.names import make_one
from jaxdist.training import Examples, Run, Stage, Stages
from jaxdist.training.stage import pool

_STREAM = (12,)  # apart from the random numbers of shards, samplers and label noise


def active(
    *, strategy: str = "badge", initial: int = 20, batch: int = 20, rounds: int = 9
) -> Stages:
    """Active learning, simulated on labelled data: each stage trains on the labels revealed so far.

    Every stage starts from the run's initial weights. At its end, the workers' mean model scores
    the pool and the strategy chooses the next examples. Evaluations report the number "labelled",
    the examples "picked" for this stage, and the learning curve so far as "curve_labelled" and
    "curve_accuracy".

    Args:
        strategy: one of `jaxdist.active.STRATEGIES` that needs only probabilities or features, such
            as margin, core_set or 'poal(fronts=5)'.
        initial: examples that are labelled at the start, a random sample that the seed decides.
        batch: examples that are labelled in each round.
        rounds: number of rounds after the first training.
    """
    for name, value in {"initial": initial, "batch": batch, "rounds": rounds}.items():
        check_integer(f"active: {name}", value, 1)
    made = make_one(STRATEGIES, strategy, Strategy, "strategy")
    assert made is not None
    scoring.check(made)
    return _Rounds(made, initial, batch, rounds)


@dataclasses.dataclass(frozen=True, eq=False)
class _Rounds(Stages):
    """Its memory holds each round's picks, and the accuracy of the model that chose them."""

    requires: ClassVar[Mapping[str, str]] = {"task": "classification"}

    strategy: Strategy
    initial: int
    batch: int
    rounds: int

    @property
    def count(self) -> int:
        return self.rounds + 1

    @property
    def restarts(self) -> bool:
        return True

    def epoch(self, pool: int) -> int:
        return self.initial + self.rounds * self.batch // 2

    def check(self, run: Run) -> None:
        scoring.check(self.strategy, run.task)
        if (budget := self.initial + self.rounds * self.batch) > (size := len(pool(run))):
            raise ValueError(
                f"stages=active labels initial + rounds * batch = {budget} examples, but there are "
                f"only {size} training examples"
            )

    def memory(self, run: Run, model: tuple[Any, Any]) -> Any:
        picked = jnp.full((self.rounds, self.batch), -1, jnp.int32)
        return {"picked": picked, "accuracy": jnp.zeros(self.rounds, jnp.float32)}

    def examples(self, run: Run, stage: int, memory: Any) -> Examples:
        rng = np.random.default_rng(np.random.SeedSequence(run.seed, spawn_key=_STREAM))
        first = rng.permutation(pool(run))[: self.initial]
        return Examples(np.concatenate([first, *np.asarray(memory["picked"])[:stage]]))

    def boundary(self, stage: Stage) -> Any:
        run, memory = stage.run, {name: np.array(x) for name, x in stage.memory.items()}
        source = Subset(run.dataset.train, pool(run))
        known = np.isin(source.indices, self.examples(run, stage.number, memory).indices)
        labels = np.where(known, source.labels, UNLABELLED)
        seen = scoring.outputs_of(stage, self.strategy, source) if self.strategy.needs else {}
        chosen = scoring.select(self.strategy, View(stage.key, ~known, labels, **seen), self.batch)
        memory["picked"][stage.number] = source.indices[chosen]
        memory["accuracy"][stage.number] = stage.once(self._accuracy)
        return memory

    def scores(self, stage: Stage) -> dict[str, Any]:
        labelled = self.examples(stage.run, stage.number, stage.memory).indices
        earlier = np.asarray(stage.memory["accuracy"])[: stage.number].tolist()
        return {
            "labelled": len(labelled),
            "picked": labelled[-self.batch if stage.number else 0 :].tolist(),
            "curve_labelled": list(range(self.initial, len(labelled) + 1, self.batch)),
            "curve_accuracy": [round(x, 6) for x in (*earlier, stage.once(self._accuracy))],
        }

    def _accuracy(self, stage: Stage) -> float:
        """The test accuracy, by the program that scores the pool. A resumed boundary repeats it."""
        test = sample(stage.run.dataset.test, stage.run.eval_examples)
        probs = scoring.outputs_of(stage, self.strategy, test)["probs"]
        return float(np.float32(np.mean(probs.argmax(-1) == test.labels)))
