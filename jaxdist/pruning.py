"""Pruning: masks that set parameters to 0 and keep them there during training."""

from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax

from jaxdist.checks import check_fraction
from jaxdist.trees import check_alike, path_name


def magnitude_masks(
    params: Any,
    fraction: float,
    *,
    per_leaf: bool = False,
    include: Callable[[str, Any], bool] = lambda path, leaf: leaf.ndim >= 2,
) -> Any:
    """Masks, 0 for the smallest parameters and 1 for the others.

    Of n parameters exactly round(fraction n) get 0, the least |w| first, and of equals the first.

    Args:
        params: a tree of arrays, not traced.
        fraction: of the parameters that go, in [0, 1).
        per_leaf: whether it is of each leaf, not of all together.
        include: `include(path, leaf)`, whether a leaf is pruned, by its path as "dense/kernel"; by
            default matrices and kernels are, biases and norms not.

    Returns:
        A tree of the same shapes and types.

    Raises:
        ValueError: if the fraction is out of range, or a parameter to be pruned is NaN.

    Example:
        >>> params = {"a": jnp.array([[3.0, 1.0, 2.0]]), "b": jnp.array([[5.0, 0.5]])}
        >>> jax.tree.map(lambda mask: mask.tolist(), magnitude_masks(params, 0.4))
        {'a': [[1.0, 0.0, 1.0]], 'b': [[1.0, 0.0]]}

    Reference: Han et al. 2015 (arXiv 1506.02626), from memory.
    """
    check_fraction("fraction", fraction, "[0, 1)")
    leaves, treedef = jax.tree_util.tree_flatten_with_path(params)
    masks = [np.ones(np.shape(leaf), leaf.dtype) for _, leaf in leaves]
    chosen = [i for i, (path, leaf) in enumerate(leaves) if include(path_name(path), leaf)]
    for path, leaf in (leaves[i] for i in chosen):
        if jnp.isnan(leaf).any():
            raise ValueError(f"params has NaN in {path_name(path)!r}, which has no magnitude")
    for group in [[i] for i in chosen] if per_leaf else [chosen] if chosen else []:
        sizes = np.concatenate([np.abs(np.asarray(leaves[i][1])).ravel() for i in group])
        flat = np.ones(len(sizes))
        flat[np.argsort(sizes, kind="stable")[: round(fraction * len(sizes))]] = 0
        ends = np.cumsum([masks[i].size for i in group])[:-1]
        for i, part in zip(group, np.split(flat, ends), strict=True):
            masks[i] = part.reshape(masks[i].shape).astype(masks[i].dtype)
    return treedef.unflatten(map(jnp.asarray, masks))


def keep(masks: Any) -> optax.GradientTransformation:
    """Keeps parameters at 0 where the masks are: updates u become m (w + u) - w.

    It stands after the optimizer and before a rule, whose averages leave them 0 if all workers have
    the same masks.

    Args:
        masks: of `magnitude_masks`.

    Raises:
        ValueError: in `update`, without `params`, or if they have other shapes.

    Example:
        >>> tx = optax.chain(optax.sgd(1.0), keep(jnp.array([0.0, 1.0])))
        >>> w = jnp.array([3.0, 1.0])
        >>> updates, _ = tx.update(jnp.array([1.0, 1.0]), tx.init(w), w)
        >>> optax.apply_updates(w, updates).tolist()
        [0.0, 0.0]
    """

    def update(updates, state, params=None):
        if params is None:
            raise ValueError("params=None: allowed for keep is tx.update(updates, state, params)")
        check_alike(params, masks, "params", "the masks")
        return jax.tree.map(lambda m, u, w: m * (w + u) - w, masks, updates, params), state

    return optax.GradientTransformation(lambda params: optax.EmptyState(), update)


def sparsity(params: Any) -> float:
    """The fraction of parameters that are 0.

    Example:
        >>> sparsity({"a": jnp.array([0.0, 1.0]), "b": jnp.zeros(2)})
        0.75
    """
    leaves = jax.tree.leaves(params)
    return sum(int((leaf == 0).sum()) for leaf in leaves) / sum(leaf.size for leaf in leaves)
