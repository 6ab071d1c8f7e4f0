"""Muon for the hidden matrices of a model, and AdamW for its other parameters."""

import math
from collections.abc import Sequence
from typing import Any

import jax
import optax
from optax.contrib import MuonDimensionNumbers, scale_by_muon

from jaxdist.checks import check_fraction, check_integer, check_least, check_positive
from jaxdist.optimizers import roles


def muon(
    learning_rate: optax.ScalarOrSchedule,
    *,
    momentum: float = 0.95,
    iterations: int = 5,
    rms: float = 0.2,
    b1: float = 0.9,
    b2: float = 0.95,
    weight_decay: float = 0.0,
) -> optax.GradientTransformationExtraArgs:
    """Orthogonalised momentum for hidden matrices; Adam for embeddings, head, norms and biases.

        W <- W - rate (rms sqrt(max(rows, columns)) O + weight_decay W)

    O is the Nesterov momentum of W's gradient after Newton-Schulz iterations, which move its
    singular values close to 1. The factor gives the update about the root mean square `rms`, so one
    learning rate serves both Muon and Adam.

    Parameters are selected by path (see `matrices`); embeddings and the head are the layers with
    names such as `embed`, `positions`, `head`, `lm_head` or `classifier`. A kernel with three axes
    is a stack of matrices, as in a scanned model, and each is orthogonalised separately. A kernel
    with more is a convolution `[..., in, out]` and is treated as a matrix with `out` columns.

    Args:
        learning_rate: a number, or step -> learning rate.
        momentum: Muon's momentum coefficient, in [0, 1).
        iterations: number of Newton-Schulz iterations.
        rms: approximate root mean square of Muon's update, before the learning rate.
        b1: decay rate of Adam's first moment estimate, in [0, 1).
        b2: decay rate of Adam's second moment estimate, in [0, 1).
        weight_decay: decoupled weight decay of kernels and embeddings.

    Raises:
        ValueError: for an option out of range, and in `init` if there is no hidden matrix.

    Example:
        >>> import jax.numpy as jnp
        >>> params = {"up": {"kernel": jnp.ones((3, 4, 8)), "bias": jnp.ones((3, 8))}}
        >>> tx = muon(0.01)
        >>> updates, _ = tx.update(params, tx.init(params), params)
        >>> round(float(updates["up"]["bias"][0, 0]), 4)  # Adam's first step
        -0.01

    Reference:
        The iteration is `optax.contrib.scale_by_muon`. Its documentation credits Jordan, 2024, for
        Muon, and Liu et al., Muon is Scalable for LLM Training, 2025, for the scaling.
    """
    for name, value in (("momentum", momentum), ("b1", b1), ("b2", b2)):
        check_fraction(name, value, "[0, 1)")
    check_integer("iterations", iterations, 1)
    check_positive("rms", rms)
    check_least("weight_decay", weight_decay)

    def scaled(path: Sequence[Any], update: jax.Array) -> jax.Array:
        rows = math.prod(update.shape[axis] for axis in _row_axes(path, update))
        return rms * math.sqrt(max(rows, update.shape[-1])) * update

    orthogonalised = optax.chain(
        scale_by_muon(beta=momentum, ns_steps=iterations, weight_dimension_numbers=_axes),
        optax.stateless(lambda updates, _: jax.tree_util.tree_map_with_path(scaled, updates)),
    )
    return optax.chain(
        optax.partition({"muon": orthogonalised, "adam": optax.scale_by_adam(b1, b2)}, _labels),
        optax.add_decayed_weights(weight_decay, roles.matrices),
        optax.scale_by_learning_rate(learning_rate),
    )


def _labels(params: Any) -> Any:
    label = lambda path, x: "muon" if roles.is_hidden_matrix(path, x) else "adam"
    labels = jax.tree_util.tree_map_with_path(label, params)
    found = jax.tree.leaves(labels)
    if found and "muon" not in found:
        raise ValueError(
            "muon found no hidden matrix: every parameter is an embedding, the head, a norm or a "
            "bias. Use adamw for this model"
        )
    return labels


def _row_axes(path: Sequence[Any], x: jax.Array) -> tuple[int, ...]:
    """The axes that together index a matrix's rows; the last axis indexes its columns."""
    first = roles.layer_axes(path)
    convolution = x.ndim - first > 3
    return tuple(range(first if convolution else x.ndim - 2, x.ndim - 1))


def _axes(params: Any) -> Any:
    of = lambda path, x: MuonDimensionNumbers(_row_axes(path, x), x.ndim - 1)
    return jax.tree_util.tree_map_with_path(of, params)
