"""Losses that a penalty makes symmetric: `python -m experiments.studies.symmetry.run --workdir
DIR`.

The logits that minimise the expected cross-entropy and a penalty on the outputs, for drawn
probabilities of the classes: what a network would learn that can learn anything. The larger the
penalty's coefficient, the nearer the cross-entropy is there to a symmetric loss, which wrong labels
do not mislead. DIR gets the symmetry gap of each penalty and coefficient as a table.
"""

from collections.abc import Sequence

import jax
import jax.numpy as jnp
import numpy as np

from experiments.studies.common import fitting
from jaxdist.losses import output_regularized_cross_entropy, symmetry_gap

KINDS = ("label_smoothing", "confidence_penalty", "squared_logits")
COEFFICIENTS = (1, 10, 100)
ROWS = tuple(f"{kind}, {coef}" for kind in KINDS for coef in COEFFICIENTS)
CLASSES, EXAMPLES, STEPS = 10, 200, 500


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "Whether a penalty on the outputs makes the cross-entropy symmetric."
    fitting.main("symmetry", told, ROWS, measure, argv)


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """The gap at the best logits, as a logarithm."""
    if trial.data is not None:
        raise ValueError("--data: allowed is none, as the probabilities are drawn")
    kind, coef = row.split(", ")
    p = trial.rng("probabilities").dirichlet(np.ones(CLASSES), EXAMPLES)
    z = best_logits(jnp.asarray(p, jnp.float32), kind, float(coef))
    return {"log10 of the gap": np.log10(symmetry_gap(z))}


def best_logits(p: jax.Array, kind: str, coef: float) -> jax.Array:
    """The logits with the least expected loss, for probabilities `[N, K]`."""
    labels = jnp.broadcast_to(jnp.arange(p.shape[1]), p.shape)

    def expected(z):
        alike = jnp.broadcast_to(z[:, None], (*p.shape, p.shape[1]))
        losses = output_regularized_cross_entropy(alike, labels, coef=coef, kind=kind)
        return (p * losses).sum() / (1 + coef)

    descend = lambda z, _: (z - jax.grad(expected)(z), None)  # the curvature is at most 1
    return jax.lax.scan(descend, jnp.zeros_like(p), length=STEPS)[0]


if __name__ == "__main__":
    main()
