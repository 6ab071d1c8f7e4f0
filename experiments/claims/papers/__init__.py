"""The claims of all papers whose methods jaxdist has, a module for each field."""

from experiments.claims.papers import (
    continual,
    distributed,
    federated,
    flatness,
    labelling,
    seeing,
)

PAPERS = {
    "Distributed training": distributed.PAPERS,
    "Flat minima, losses and optimisers": flatness.PAPERS,
    "Federated learning and distillation": federated.PAPERS,
    "Continual learning": continual.PAPERS,
    "Active learning": labelling.PAPERS,
    "Vision, explanations and uncertainty": seeing.PAPERS,
}
"""By field."""
