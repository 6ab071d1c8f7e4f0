"""Uncertainty and calibration: a model's confidence, and how well it matches its accuracy."""

from jaxdist.uncertainty.calibration import (
    Bins,
    brier,
    calibration_error,
    equal_mass_edges,
    fit_temperature,
    nll,
    reliability,
    sum_bins,
)
from jaxdist.uncertainty.ensembles import Uncertainty, decompose, entropy, mc_dropout

__all__ = [
    "Bins",
    "Uncertainty",
    "brier",
    "calibration_error",
    "decompose",
    "entropy",
    "equal_mass_edges",
    "fit_temperature",
    "mc_dropout",
    "nll",
    "reliability",
    "sum_bins",
]
