"""Callbacks of the training loop."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from jaxdist import storage
from jaxdist.training.feed import Progress
from jaxdist.training.state import TrainState


class Hooks(NamedTuple):
    """Functions that `train` calls as it goes. They observe a run and cannot change it.

    Every process calls them, at the same steps. The next step reuses a state's memory, so a hook
    must copy what it keeps. An exception from a hook ends the run. A resumed run calls them again
    for the steps since its checkpoint.

    Attributes:
        after_step: `after_step(progress)`, after each step or compiled round has been dispatched.
            `progress` has `done`, `state` and `metrics`. Reading an array waits for the devices.
        after_evaluation: `after_evaluation(step, state, result)`, after an evaluation is logged.
        after_save: `after_save(step, folder)`, once that checkpoint is complete. With this hook
            training waits for each save, which otherwise runs in the background.
    """

    after_step: Callable[[Progress], object] | None = None
    after_evaluation: Callable[[int, TrainState, Mapping[str, Any]], object] | None = None
    after_save: Callable[[int, storage.Location], object] | None = None
