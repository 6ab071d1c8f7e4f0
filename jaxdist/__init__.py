"""Distributed training rules for JAX, as optax gradient transformations."""

import importlib
from typing import TYPE_CHECKING, Any

from jaxdist._compat import modules as _old_modules
from jaxdist._version import __version__

if TYPE_CHECKING:
    from jaxdist import (
        active,
        adversarial,
        analysis,
        attacks,
        clock,
        collectives,
        compression,
        config,
        continual,
        data,
        distillation,
        exchange,
        explain,
        federated,
        flatness,
        generation,
        launch,
        losses,
        models,
        optimizers,
        overlapping,
        preflight,
        pretrained,
        pruning,
        recipes,
        robust,
        rules,
        sharpness,
        stacked,
        stages,
        tasks,
        topology,
        traffic,
        training,
        uncertainty,
        workers,
    )
    from jaxdist.config import load
    from jaxdist.generation import sample
    from jaxdist.workers import Workers

__all__ = [
    "Workers",
    "__version__",
    "active",
    "adversarial",
    "analysis",
    "attacks",
    "clock",
    "collectives",
    "compression",
    "config",
    "continual",
    "data",
    "distillation",
    "exchange",
    "explain",
    "federated",
    "flatness",
    "generation",
    "launch",
    "load",
    "losses",
    "models",
    "optimizers",
    "overlapping",
    "preflight",
    "pretrained",
    "pruning",
    "recipes",
    "robust",
    "rules",
    "sample",
    "sharpness",
    "stacked",
    "stages",
    "tasks",
    "topology",
    "traffic",
    "training",
    "uncertainty",
    "workers",
]

_old_modules.install(__name__)

_FROM = {"Workers": "workers", "load": "config", "sample": "generation"}


def __getattr__(name: str) -> Any:
    """Imports a module, or what is named here of one, when it is asked for.

    So `import jaxdist` needs neither JAX, for a launcher, nor Flax, for a chain of one's own.
    """
    if name not in __all__:
        raise AttributeError(f"module 'jaxdist' has no attribute {name!r}")
    try:
        module = importlib.import_module(f"jaxdist.{_FROM.get(name, name)}")
    except ModuleNotFoundError as error:
        from jaxdist.names import install

        missing = f"jaxdist.{name} needs {error.name}: {install('train')}"
        raise ModuleNotFoundError(missing, name=error.name) from error
    return getattr(module, name) if name in _FROM else module


def __dir__() -> list[str]:
    return sorted(__all__)
