"""Signs of trouble in what a rule reports, read on the host from the metrics of all workers."""

from collections.abc import Mapping
from typing import Any

import jax
import numpy as np

CONCENTRATED = (
    "the GRAWA weights have concentrated on a few workers, so the averaged model learns little "
    "from the others. This happens when workers see different data (non-IID shards): those with "
    "easy data have the smallest gradients. Set the rule's temperature=4 and strength=1, or use "
    "local_sgd"
)
SAME_NOISE = (
    "several workers hold the same key in optax's differentially private aggregation, so they add "
    "the same noise, which cancels in the difference of their updates. Give each worker its own "
    "key: state = optax.tree.set(state, rng_key=jax.random.split(key, number_of_workers))"
)


def shares_noise(keys: jax.Array) -> bool:
    """Whether two of the workers' PRNG keys, `[W]` on this host, are equal."""
    rows = np.asarray(jax.random.key_data(keys))
    return rows.ndim == 2 and len(np.unique(rows, axis=0)) < len(rows)


def effective_workers(weights: Any) -> np.ndarray:
    """How many equally weighted workers a weighted mean is worth: (sum w)^2 / sum w^2.

    Args:
        weights: `[W, ...]`, not negative.

    Returns:
        `[...]`, from 1 to W; 0 where all weights are 0.

    Example:
        >>> effective_workers([[0.25, 1.0], [0.25, 0.0], [0.25, 0.0], [0.25, 0.0]]).tolist()
        [4.0, 1.0]
    """
    weights = np.asarray(weights, np.float64)
    squares = np.square(weights).sum(0)
    return np.square(weights.sum(0)) / np.where(squares > 0, squares, 1)


def problems(metrics: Mapping[str, Any]) -> list[str]:
    """Warnings about a rule's last sync. Their text is constant, so each can be shown once.

    Args:
        metrics: what `rules.metrics` gives for a stacked state, arrays `[W, ...]` on this host.
    """
    return [CONCENTRATED] if _concentrated(metrics) else []


def _concentrated(metrics: Mapping[str, Any]) -> bool:
    """Whether, in most layers, the workers besides the first count for under a fifth of theirs.

    Workers of weight 0 were left out for another reason, such as NaN, and are not counted.
    """
    prefix = "gradient_norm"
    names = ["weight" + name.removeprefix(prefix) for name in metrics if name.startswith(prefix)]
    layers = [np.asarray(metrics[name], np.float64) for name in names if name in metrics]
    if not layers:
        return False
    weights = np.concatenate([w.reshape(len(w), -1) for w in layers], axis=1)
    counted = (weights > 0).sum(0)
    few = (counted > 1) & (effective_workers(weights) - 1 < (counted - 1) / 5)
    return bool(few.mean() > 0.5)
