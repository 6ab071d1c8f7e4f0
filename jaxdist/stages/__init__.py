"""Methods that train in stages, by name: the component `stages` of a configuration."""

from collections.abc import Callable

from jaxdist.stages.continual_learning import continual
from jaxdist.stages.generations import generations
from jaxdist.stages.labelling import active
from jaxdist.training import Stages


def none() -> None:
    """An ordinary run, of one stage."""


STAGES: dict[str, Callable[..., Stages | None]] = {
    "none": none,
    "continual": continual,
    "generations": generations,
    "active": active,
}

__all__ = ["STAGES", "active", "continual", "generations", "none"]
