"""Methods that train in stages, by name: the component `stages` of a configuration."""

from collections.abc import Callable

from jaxdist.stages.generations import generations
from jaxdist.training import Stages


def none() -> None:
    """An ordinary run, of one stage."""


STAGES: dict[str, Callable[..., Stages | None]] = {
    "none": none,
    "generations": generations,
}

__all__ = ["STAGES", "generations"]
