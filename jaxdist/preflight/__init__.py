"""Estimates of a run's needs on other hardware, from ahead-of-time compilation.

The compiler of a TPU slice or of a host of GPUs needs none of them: `target` describes the machine,
`preflight` compiles a run for it, and the `Report` holds what the programs need and send, with an
estimate of the times from the chips' peaks.
"""

from jaxdist.preflight.estimate import Estimate, estimate
from jaxdist.preflight.hlo import Sending, sendings
from jaxdist.preflight.programs import Memory, Program
from jaxdist.preflight.report import Report, preflight
from jaxdist.preflight.stand_in import Shapes, without_data
from jaxdist.preflight.targets import CHIPS, Chip, Target, target

__all__ = [
    "CHIPS",
    "Chip",
    "Estimate",
    "Memory",
    "Program",
    "Report",
    "Sending",
    "Shapes",
    "Target",
    "estimate",
    "preflight",
    "sendings",
    "target",
    "without_data",
]
