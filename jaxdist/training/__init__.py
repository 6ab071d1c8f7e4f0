"""The trainer: the training loop, evaluation, checkpoints and the summary of a run."""

from jaxdist.training import multihost
from jaxdist.training.advance import make_advance
from jaxdist.training.divergence import DivergedError
from jaxdist.training.due import traffic_of
from jaxdist.training.evaluate import make_evaluate
from jaxdist.training.faults import LostProcessError, PreemptedError
from jaxdist.training.frozen import frozen_weights
from jaxdist.training.hooks import Hooks
from jaxdist.training.loading import Loaded, load
from jaxdist.training.loop import train
from jaxdist.training.portable import Point, Portable
from jaxdist.training.run import Run
from jaxdist.training.saving import SaveError
from jaxdist.training.stage import Examples, Stage, Stages, pool
from jaxdist.training.start import Start
from jaxdist.training.state import TrainState, create
from jaxdist.training.step import make_step
from jaxdist.training.targets import Target

__all__ = [
    "DivergedError",
    "Examples",
    "Hooks",
    "Loaded",
    "LostProcessError",
    "Point",
    "Portable",
    "PreemptedError",
    "Run",
    "SaveError",
    "Stage",
    "Stages",
    "Start",
    "Target",
    "TrainState",
    "create",
    "frozen_weights",
    "load",
    "make_advance",
    "make_evaluate",
    "make_step",
    "multihost",
    "pool",
    "traffic_of",
    "train",
]
