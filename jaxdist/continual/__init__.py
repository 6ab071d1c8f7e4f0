"""Continual learning: training on a sequence of tasks without forgetting the earlier ones.

`STREAMS` makes a stream of tasks of a data set, `METHODS` are what is done against forgetting, and
`learn` trains a model on the one by the other, for all seeds at once. Penalties are plain links of
an optax chain, and go with any rule.
"""

from jaxdist.continual import buffers, compress, directions, methods, metrics, projection
from jaxdist.continual.detect import DetectorState, LossShiftDetector
from jaxdist.continual.importance import fisher, output_sensitivity
from jaxdist.continual.learn import Result, learn
from jaxdist.continual.methods import METHODS
from jaxdist.continual.mixout import mixout
from jaxdist.continual.path_integral import PathState, consolidate, synaptic_intelligence
from jaxdist.continual.penalties import (
    Penalty,
    PenaltyState,
    Quadratic,
    add_penalty,
    l2_sp,
    memory_of,
    merge,
    quadratic,
    restart,
    stiffness,
    with_memory,
)
from jaxdist.continual.program import Program, Trained, make_program
from jaxdist.continual.stream import Stream, cumulative, validation
from jaxdist.continual.streams import STREAMS, permuted, rotated, split, tinted

__all__ = [
    "METHODS",
    "STREAMS",
    "DetectorState",
    "LossShiftDetector",
    "PathState",
    "Penalty",
    "PenaltyState",
    "Program",
    "Quadratic",
    "Result",
    "Stream",
    "Trained",
    "add_penalty",
    "buffers",
    "compress",
    "consolidate",
    "cumulative",
    "directions",
    "fisher",
    "l2_sp",
    "learn",
    "make_program",
    "memory_of",
    "merge",
    "methods",
    "metrics",
    "mixout",
    "output_sensitivity",
    "permuted",
    "projection",
    "quadratic",
    "restart",
    "rotated",
    "split",
    "stiffness",
    "synaptic_intelligence",
    "tinted",
    "validation",
    "with_memory",
]
