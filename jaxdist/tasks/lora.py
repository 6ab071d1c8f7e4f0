"""Low-rank adaptation (LoRA): frozen weights with a trained update of low rank."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.checks import check_above, check_integer
from jaxdist.models import low_rank
from jaxdist.tasks import lora_targets
from jaxdist.tasks.base import Params, Split, Task
from jaxdist.tasks.lora_targets import Kernel
from jaxdist.tasks.split import matching, named
from jaxdist.trees import is_real, path_name

A, B = "_lora_a", "_lora_b"
"""What the paths of the factors add to their kernel's."""

Patterns = str | Sequence[str]


def lora(
    task: Task,
    rank: int,
    alpha: float | None = None,
    targets: Patterns | None = None,
    *,
    full: Patterns = (),
    freeze: Patterns = (),
    freeze_a: bool = False,
    dtype: Any = None,
) -> Task:
    """The task with its weights frozen, and trained low-rank updates of some of its matrices.

        W + (alpha / rank) A B,   A [in, rank] uniform in +-1 / sqrt(in),   B [rank, out] zero

    Training therefore begins at the unchanged model. The dense layers of a model made by
    `models.functional` compute x W + (x A) B. Other models and layers get the sum as their
    matrix, which costs one copy of it for each worker, and its gradient.

    Args:
        task: any task whose parameters are a pytree of arrays.
        rank: the inner size of each update, at least 1.
        alpha: scales the updates by `alpha / rank`; None is `rank`.
        targets: the matrices to adapt, as layer names ("query") or shell-style patterns for any
            part of a path ("blocks/0"); "!" exempts. None takes the attention and MLP matrices of
            jaxdist's Transformers, and the dense layers of other models. Convolutions can be named.
        full: parameters to train in full beside the adapters, such as a new head, as patterns of
            `tasks.freeze`. The task head of a `models.bert` is among them unless `targets` has it.
        freeze: parameters that do not change at all, although `targets` or `full` selects them.
        freeze_a: train B alone. All workers then share A, so the mean of their factors gives
            exactly the mean of their updates.
        dtype: the type in which frozen weights are held, such as `jnp.bfloat16`; None keeps theirs.

    Raises:
        ValueError: if a number is out of range, a pattern matches nothing or has no effect, no
            matrix is left to adapt, or the task has frozen parameters already.

    Example:
        >>> from jaxdist.tasks import ACCURACY
        >>> init = lambda key: ({"dense": {"kernel": jnp.ones((64, 32)), "bias": jnp.ones(32)}}, {})
        >>> task = lora(Task(init, None, None, ACCURACY), rank=4)
        >>> trained, _ = jax.eval_shape(task.split.divide, init(None)[0], jax.random.key(0))
        >>> {name: x.shape for name, x in trained["dense"].items()}
        {'kernel_lora_a': (64, 4), 'kernel_lora_b': (4, 32)}

    Reference: Hu et al., LoRA, 2021, section 4.1, with the initialisation of peft 0.22. Training B
    alone is FFA-LoRA (Sun et al., 2024). RECONSTRUCTED.
    """
    if task.split is not None:
        raise ValueError("the task has frozen parameters already: pass freeze= to lora instead")
    check_integer("lora.rank", rank, 1)
    if alpha is not None:
        check_above("lora.alpha", alpha)
    if dtype is not None and not jnp.issubdtype(dtype, jnp.floating):
        raise ValueError(f"dtype={dtype!r} of frozen weights must be a floating-point type")
    shapes, _ = jax.eval_shape(task.init, jax.random.key(0))
    like, scale = named(shapes), 1.0 if alpha is None else alpha / rank
    layer_axis = task.model and task.model.layer_axis
    stacked = {path for path in like if layer_axis and layer_axis(path) is not None}
    adapted, whole = _chosen(task, like, stacked, targets, full, _listed(freeze))
    keys = {path_name(path): path for path, _ in jax.tree.leaves_with_path(shapes)}

    def divide(params: Params, key: jax.Array) -> tuple[Params, Params]:
        narrow = lambda x: x.astype(dtype) if dtype is not None and is_real(x) else x
        trained: dict[str, Any] = {}
        frozen: dict[str, Any] = {}
        for path, x in named(params).items():
            _put(*((trained, x) if path in whole else (frozen, narrow(x))), keys[path])
        for path, (a, b) in _initial(like, adapted, rank, key).items():
            _put(frozen if freeze_a else trained, a, keys[path], A)
            _put(trained, b, keys[path], B)
        return trained, frozen

    def assembled(trained: Params, frozen: Params, is_step: bool) -> Params:
        leaves = named(frozen) | named(trained)

        def leaf(path: str) -> Any:
            x, own = leaves[path], like[path].dtype
            if path not in adapted:
                # A scan's kernels are widened by their layers, one at a time.
                stays = is_step and path in stacked and path.endswith("/kernel")
                return x if stays or x.dtype == own else x.astype(own)
            a, b, kernel = leaves[path + A], leaves[path + B] * scale, adapted[path]
            if kernel.is_transposed:
                x = low_rank.merged(x.transpose(*range(1, x.ndim), 0), a, b, kernel.axes)
                return x.transpose(-1, *range(x.ndim - 1)).astype(own)
            if is_step:
                return low_rank.adapted(x, a.astype(own), b.astype(own), kernel.axes)
            return low_rank.merged(x, a, b, kernel.axes).astype(own)

        return jax.tree.structure(shapes).unflatten(map(leaf, like))

    join = lambda trained, frozen: assembled(trained, frozen, True)
    merge = lambda trained, frozen: assembled(trained, frozen, False)
    return task._replace(split=Split(divide, join, merge))


def factors(leaves: Mapping[str, Any]) -> dict[str, tuple[Any, Any]]:
    """A and the unscaled B by their kernel's path, of a LoRA task's leaves by theirs."""
    paths = [path.removesuffix(B) for path in leaves if path.endswith(B)]
    return {path: (leaves[path + A], leaves[path + B]) for path in paths}


def _chosen(
    task: Task,
    like: Mapping[str, Any],
    stacked: set[str],
    targets: Patterns | None,
    full: Patterns,
    freeze: list[str],
) -> tuple[dict[str, Kernel], set[str]]:
    """The kernels that get factors, and the paths of the parameters that are trained in full."""
    found = lora_targets.kernels(like, task.model)
    if targets is None:
        adapted = lora_targets.default_targets(found, like)
    else:
        adapted = lora_targets.named_targets(found, _listed(targets))
    whole = lora_targets.task_head(like) - adapted
    if full:
        whole |= matching(like, full, argument="lora.full", stacked=stacked)
    frozen = lora_targets.excluded(like, freeze, adapted | whole, stacked)
    if not (adapted := adapted - whole - frozen):
        raise ValueError(
            f"LoRA has no dense layer to adapt that is not frozen or trained in full: choose "
            f"lora.targets among the model's weight matrices ({lora_targets.layer_names(found)})"
        )
    return {path: found[path] for path in found if path in adapted}, whole - frozen


def _initial(
    like: Mapping[str, Any], adapted: Mapping[str, Kernel], rank: int, key: jax.Array
) -> dict[str, tuple[jax.Array, jax.Array]]:
    """The first factors. One draw serves all, because separate ones compile slowly."""
    shapes = {}
    for path, (axes, is_transposed, _) in adapted.items():
        shape = like[path].shape
        shape = (*shape[1:], shape[0]) if is_transposed else shape
        inputs, outputs = len(shape) - sum(axes), len(shape) - axes.outputs
        fan_in = math.prod(shape[inputs:outputs])
        shapes[path] = (*shape[:outputs], rank), (*shape[:inputs], rank, *shape[outputs:]), fan_in
    ends = np.cumsum([math.prod(a) for a, _, _ in shapes.values()])
    drawn = jax.random.uniform(key, (int(ends[-1]),), jnp.float32, -1, 1)
    first = {}
    for (path, (a, b, fan_in)), x in zip(shapes.items(), jnp.split(drawn, ends[:-1]), strict=True):
        dtype = jnp.promote_types(like[path].dtype, jnp.float32)
        first[path] = (x.reshape(a) / math.sqrt(fan_in)).astype(dtype), jnp.zeros(b, dtype)
    return first


def _put(tree: dict[str, Any], x: Any, path: Sequence[Any], suffix: str = "") -> None:
    """Adds a leaf to nested dicts, under a path of any kind of pytree."""
    *outer, last = [jax.tree_util.keystr((key,), simple=True) for key in path] or [""]
    for name in outer:
        tree = tree.setdefault(name, {})
    tree[last + suffix] = x


def _listed(patterns: Patterns) -> list[str]:
    return [patterns] if isinstance(patterns, str) else list(patterns)
