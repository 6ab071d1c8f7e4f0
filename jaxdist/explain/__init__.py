"""Saliency maps: which pixels matter for a class, and tests of how reliable the maps are.

`EXPLAINERS` is the table that the tests and the docs read: `factory(**options)` is an
`explain(view, x, labels, *, key=None) -> [B, H, W]`, for a `View` of a model.
"""

from collections.abc import Callable

from jaxdist.explain.activations import grad_cam, visual_back_prop
from jaxdist.explain.audit import Finding, audit, search, stamp
from jaxdist.explain.compare import pearson, standardize, top_mass, top_overlap, unit
from jaxdist.explain.consensus import consensus
from jaxdist.explain.gradients import (
    Explainer,
    gradient,
    gradient_x_input,
    integrated_gradients,
    smooth_grad,
)
from jaxdist.explain.surrogate import lime
from jaxdist.explain.view import View, view, view_of

EXPLAINERS: dict[str, Callable[..., Explainer]] = {
    "gradient": gradient,
    "gradient_x_input": gradient_x_input,
    "smooth_grad": smooth_grad,
    "integrated_gradients": integrated_gradients,
    "grad_cam": grad_cam,
    "visual_back_prop": visual_back_prop,
    "lime": lime,
}
"""Explainers by name: `factory(**options) -> explain`."""

__all__ = [
    "EXPLAINERS",
    "Explainer",
    "Finding",
    "View",
    "audit",
    "consensus",
    "pearson",
    "search",
    "stamp",
    "standardize",
    "top_mass",
    "top_overlap",
    "unit",
    "view",
    "view_of",
    *EXPLAINERS,
]
