"""Run configuration: components chosen by name, hyperparameters, and building a run from them.

A `Config` has a `Component` for each part: a factory and its options, which `component` names and
`register` adds to. `build` makes the run, `load` opens one that was trained.
"""

from jaxdist.config.adapters import Lora
from jaxdist.config.building import build, load, paced
from jaxdist.config.cohort import Federated
from jaxdist.config.components import (
    SLOTS,
    Component,
    component,
    pretrained,
    read_component,
    register,
)
from jaxdist.config.config import Augment, Config, Mesh, from_plain, read_run
from jaxdist.config.overrides import override
from jaxdist.config.speed import Clock

__all__ = [
    "SLOTS",
    "Augment",
    "Clock",
    "Component",
    "Config",
    "Federated",
    "Lora",
    "Mesh",
    "build",
    "component",
    "from_plain",
    "load",
    "override",
    "paced",
    "pretrained",
    "read_component",
    "read_run",
    "register",
]
