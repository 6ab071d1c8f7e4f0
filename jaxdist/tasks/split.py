"""Tasks of which only some parameters are trained."""

from collections.abc import Callable, Collection, Sequence
from fnmatch import fnmatchcase
from typing import Any

import jax
import jax.numpy as jnp

from jaxdist.tasks.base import Params, Split, Task
from jaxdist.trees import path_name, vary

_OF_PARAMS = ("loss", "measure", "statistics", "predict", "features", "forward", "probe")
_LISTED = 12


def freeze(task: Task, patterns: str | Sequence[str], dtype: Any = None) -> Task:
    """The task with the parameters that match a pattern frozen.

    A pattern is a shell-style pattern for a parameter's path, such as "dense/kernel", or for a
    leading part of it, such as "dense". `*` also matches "/". A pattern that begins with "!" keeps
    its matches trained, so `["*", "!head"]` trains the head alone.

    BatchNorm statistics are not parameters. A frozen layer still normalises a training batch with
    the batch's statistics and updates its running ones, as with `requires_grad=False` in PyTorch.

    Args:
        task: any task whose parameters are a pytree of arrays.
        patterns: one pattern or several.
        dtype: the floating-point type in which frozen weights are held, such as `jnp.bfloat16`;
            None keeps theirs. It does not change the type in which the model computes.

    Raises:
        ValueError: if a pattern matches nothing, if nothing or everything would be frozen, or if
            the task has frozen parameters already.

    Example:
        >>> from jaxdist.tasks import ACCURACY
        >>> init = lambda key: ({"body": jnp.ones(3), "head": jnp.ones(2)}, {})
        >>> task = freeze(Task(init, None, None, ACCURACY), "body", jnp.bfloat16)
        >>> trained, frozen = task.split.divide(init(None)[0], None)
        >>> list(trained), list(frozen), frozen["body"].dtype.name
        (['head'], ['body'], 'bfloat16')
    """
    if task.split is not None:
        raise ValueError("the task has frozen parameters already: freeze them all in one call")
    if dtype is not None and not jnp.issubdtype(dtype, jnp.floating):
        raise ValueError(f"dtype={dtype!r} of frozen weights must be a floating-point type")
    shapes, _ = jax.eval_shape(task.init, jax.random.key(0))
    like, structure = named(shapes), jax.tree.structure(shapes)
    layer_axis = task.model and task.model.layer_axis
    stacked = {name for name in like if layer_axis and layer_axis(name) is not None}
    chosen = matching(like, patterns, stacked=stacked)
    if not any(_is_float(x) for name, x in like.items() if name not in chosen):
        raise ValueError(
            f"freeze={_as_list(patterns)} freezes every parameter, which leaves nothing to train: "
            f"exempt some with a pattern that begins with '!'"
        )

    def divide(params: Params, key: jax.Array) -> tuple[Params, Params]:
        del key
        narrow = lambda x: x.astype(dtype) if dtype is not None and _is_float(x) else x
        frozen = jax.tree.map(narrow, selected(params, chosen))
        return selected(params, like.keys() - chosen), frozen

    def whole(trained: Params, frozen: Params, narrow: Collection[str] = ()) -> Params:
        wide = lambda name, x: x if name in narrow else x.astype(like[name].dtype)
        leaves = named(trained) | {name: wide(name, x) for name, x in named(frozen).items()}
        return structure.unflatten(leaves[name] for name in like)

    # A scan's kernels are widened by their layers, one at a time, and not as a whole stack here.
    kernels = {name for name in stacked if name.endswith("/kernel")}
    join = lambda trained, frozen: whole(trained, frozen, kernels)
    return task._replace(split=Split(divide, join, whole))


def bind(task: Task, frozen: Params) -> Task:
    """The task as functions of its trained parameters alone; one without a split as it is.

    Call it inside the compiled function, with `frozen` as one of that function's arguments.
    Otherwise the frozen weights become constants of the program.

    Raises:
        ValueError: if the task has a split and `frozen` is None.
    """
    if (split := task.split) is None:
        return task
    if frozen is None:
        raise ValueError("the task has frozen parameters (Task.split), but none were passed")

    def of_trained(function: Callable[..., Any] | None) -> Callable[..., Any] | None:
        def bound(trained: Params, *others: Any) -> Any:
            assert function is not None
            return function(split.join(trained, vary(frozen, (trained, others))), *others)

        return None if function is None else bound

    def init(key: jax.Array) -> tuple[Params, Any]:
        params, state = task.init(key)
        return split.divide(params, division_key(key))[0], state

    functions: dict[str, Any] = {name: of_trained(getattr(task, name)) for name in _OF_PARAMS}
    return task._replace(init=init, model=None, split=None, **functions)


def division_key(init_key: jax.Array) -> jax.Array:
    """The key for `Split.divide` that goes with a key for `Task.init`."""
    return jax.random.fold_in(init_key, 2**31 - 1)


def matching(
    names: Collection[str],
    patterns: str | Sequence[str],
    *,
    argument: str = "freeze",
    stacked: Collection[str] = (),
) -> set[str]:
    """The paths that the patterns select, as `freeze` describes them.

    Args:
        names: the paths of all parameters.
        patterns: one pattern or several.
        argument: what errors call the patterns.
        stacked: the paths of the parameters that stack the layers of a scan, for errors.

    Raises:
        ValueError: if a pattern matches nothing, or the patterns together select nothing.
    """
    chosen: set[str] = set()
    exempt: set[str] = set()
    for pattern in _as_list(patterns):
        bare = pattern.removeprefix("!").rstrip("/")
        found = {n for n in names if fnmatchcase(n, bare) or fnmatchcase(n, f"{bare}/*")}
        if not found:
            raise ValueError(
                f"{argument} pattern {pattern!r} matches no parameter; the model has "
                f"{_outline(names)}{_about_scans(pattern, stacked)}"
            )
        (exempt if pattern.startswith("!") else chosen).update(found)
    if not chosen - exempt:
        raise ValueError(
            f"{argument}={_as_list(patterns)} selects no parameter; a pattern with '!' only "
            f"exempts from the others, as in '*' '!head'"
        )
    return chosen - exempt


def named(tree: Params) -> dict[str, Any]:
    """The leaves of a tree by their paths, such as "dense/kernel", in the tree's order."""
    return {path_name(path): x for path, x in jax.tree_util.tree_leaves_with_path(tree)}


def selected(tree: Params, names: Collection[str]) -> Params:
    """The tree with only the leaves of these paths, which keep them.

    Other entries are removed from dicts, and are None in other containers.
    """
    keep = lambda path, x: x if path_name(path) in names else None
    return _pruned(jax.tree_util.tree_map_with_path(keep, tree))


def _pruned(tree: Params) -> Params:
    def one(node: Any) -> Any:
        if type(node) is not dict:
            return node
        return {name: _pruned(child) for name, child in node.items() if jax.tree.leaves(child)}

    return jax.tree.map(one, tree, is_leaf=lambda node: type(node) is dict)


def _as_list(patterns: str | Sequence[str]) -> list[str]:
    return [patterns] if isinstance(patterns, str) else list(patterns)


def _outline(names: Collection[str]) -> str:
    """The longest beginnings of the paths of which there are few enough to list."""
    beginnings = lambda n: list(dict.fromkeys("/".join(name.split("/")[:n]) for name in names))
    parts = next((beginnings(n) for n in (4, 3, 2) if len(beginnings(n)) <= _LISTED), beginnings(1))
    if len(parts) > _LISTED:
        parts = [*parts[: _LISTED // 2], "...", *parts[-_LISTED // 2 :]]
    return ", ".join(parts)


def _about_scans(pattern: str, stacked: Collection[str]) -> str:
    if not stacked or not any(character.isdigit() for character in pattern):
        return ""
    return (
        ". Its blocks are stacked for a scan, so a pattern selects a parameter in all of them. To "
        "select single blocks, build the model without the scan: --model.no_scan, or scan=False"
    )


def _is_float(x: Any) -> bool:
    return jnp.issubdtype(x.dtype, jnp.floating)
