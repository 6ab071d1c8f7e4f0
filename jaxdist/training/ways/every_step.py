"""Step by step: a program for each step."""

import dataclasses

from jaxdist.traffic import Traffic
from jaxdist.training.feed import Advance, Feed, Progress
from jaxdist.training.frozen import frozen_weights
from jaxdist.training.run import Run
from jaxdist.training.step import Step
from jaxdist.training.way import Way


@dataclasses.dataclass(frozen=True)
class EveryStep(Way):
    """One step at a time, with its sync in the same program."""

    def make_advance(self, run: Run, traffic: Traffic, step: Step, feed: Feed) -> Advance:
        """Feeds the step."""

        def advance(state, done):
            batch = feed.batch(done, after=state.step)
            state, metrics = step(state, batch, feed.probe(done), frozen_weights(run))
            return Progress(done + 1, state, metrics, [metrics["loss"]])

        return advance
