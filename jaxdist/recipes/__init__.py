"""Recipes: ready configurations that `jaxdist train --config NAME` and `train` run.

Each recipe is a module that sets `config`. It may also set `rules` and `algorithms`: the
hyperparameters that a rule or federated algorithm gets when it replaces the recipe's own.
JAX is imported only when a recipe is loaded.
"""

import ast
import contextlib
import dataclasses
import importlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

from jaxdist._compat import configs as old_configs

if TYPE_CHECKING:
    from jaxdist._compat.table import Recipe
    from jaxdist.config import Config

__all__ = ["available", "load", "train"]

_FOLDER = Path(__file__).parent
_SHARED = ("__init__", "base", "one_worker", "settings")


def available() -> dict[str, str]:
    """The name and one-line description of every recipe.

    Example:
        >>> available()["digits_mgrawa"]
        'MGRAWA on the bundled digits: 8 workers, a multilayer perceptron.'
    """
    docs = {file.stem: ast.get_docstring(ast.parse(file.read_text())) or "" for file in _files()}
    return {name: doc.partition("\n")[0] for name, doc in docs.items()}


def _files() -> list[Path]:
    return sorted(file for file in _FOLDER.glob("*.py") if file.stem not in _SHARED)


def load(name: str | Path, rule: Any = None, algorithm: Any = None, **overrides: Any) -> "Config":
    """The configuration of a recipe or a file, with overrides.

    Args:
        name: a key of `available()`, the path of a `.py` file that sets `config`, or the path of
            a run's `config.json`.
        rule: replaces the recipe's rule, as "easgd" or "easgd(period=8)". Options that are not
            given come from the recipe's `rules`, or else the rule's defaults. A rule with its own
            momentum turns off the local optimizer's momentum. A dict changes the options of the
            recipe's own rule.
        algorithm: replaces the recipe's federated algorithm in the same way, with options from
            the recipe's `algorithms`. It resets the recipe's rule and worker shards.
        **overrides: other values to change, as `jaxdist.config.override` takes them.

    Raises:
        ValueError: for an unknown recipe, rule, algorithm or override, with the nearest name.

    Example:
        >>> config = load("digits", "diloco(momentum=0.8)", steps=200, optimizer={"momentum": 0.5})
        >>> config.rule.period, config.steps, config.optimizer.momentum
        (16, 200, 0.5)
    """
    from jaxdist.config import override

    chosen = {"rule": rule, "algorithm": algorithm}
    named = {slot: value for slot, value in chosen.items() if isinstance(value, str | None)}
    overrides |= {slot: value for slot, value in chosen.items() if slot not in named}
    return override(_read(str(name), **named), **overrides)


def train(
    name: str | Path,
    workdir: str | Path,
    *,
    imports: Sequence[str | Path] = (),
    progress: bool = True,
    allow_changed_data: bool = False,
    base: str | Path | None = None,
    **overrides: Any,
) -> dict[str, Any]:
    """Trains a recipe with overrides, or resumes it if the working directory has a checkpoint.

    On a CPU each worker gets its own device, unless JAX has already started with fewer devices;
    then the workers share those devices. `jaxdist.load(workdir)` opens the trained model.

    Args:
        name: a recipe's name, or the path of a `.py` configuration or of a run's `config.json`.
        workdir: the folder or `gs://` address for metrics, plots and checkpoints.
        imports: Python files that register your own components, as `--import` takes.
        progress: whether to show a progress bar.
        allow_changed_data: whether to resume although the data is not what the run was trained on.
        base: when resuming, another copy of the model whose weights the run froze.
        **overrides: values to change, as `load` takes them.

    Returns:
        The run's summary, as stored in `summary.json`.

    Raises:
        ValueError: for an unknown recipe or override, for an override that would have no effect,
            and as `jaxdist.training.train` does.
        DivergedError: if no worker is finite any more.

    Example:
        >>> import tempfile
        >>> with tempfile.TemporaryDirectory() as folder:
        ...     options = {"rule": "diloco(period=4)", "workers": 2, "steps": 40}
        ...     summary = train("digits", folder, progress=False, **options)
        >>> summary["rule"], summary["steps"], summary["test_accuracy"] > 0.8
        ('diloco', 40, True)
    """
    import jax

    from jaxdist import config, training
    from jaxdist.config import effects, own
    from jaxdist.config.overrides import grouped
    from jaxdist.training import multihost
    from jaxdist.workers import force_host_devices

    if not jax.distributed.is_initialized():
        multihost.initialize()
    for file in [imports] if isinstance(imports, str | Path) else imports:
        own.run(file)
    chosen = load(name, **overrides)
    if not jax.distributed.is_initialized():
        with contextlib.suppress(ValueError):  # JAX has started: workers share its devices
            force_host_devices(chosen.devices)
    run = config.build(chosen, workdir=workdir)
    whole, options = grouped(overrides)
    given = [*whole, *(f"{name}.{option}" for name in options for option in options[name])]
    effects.check(chosen, run, {name: name for name in given})
    resuming: dict[str, Any] = {"allow_changed_data": allow_changed_data, "base": base}
    return training.train(run, workdir, progress=progress, **resuming)


def _read(name: str, rule: str | None = None, algorithm: str | None = None) -> "Config":
    from jaxdist import storage
    from jaxdist.config import Config, read_run

    if name.endswith(".py"):
        name = old_configs.of_path(name, available())
    if (old := old_configs.replacement(name)) is not None:
        return _of_old_name(old, rule, algorithm)
    path = storage.path("config", name)
    if name.endswith((".py", ".json")) and not storage.is_file(path):
        raise ValueError(f"config={name!r} is not a file: allowed is a file or a config's name")
    if storage.is_remote(path) and not name.endswith(".json"):
        raise ValueError(f"config={name!r}: in a bucket, only a run's config.json can be read")
    if not storage.is_remote(path) and path.is_dir() and name not in available():
        run = f", as {path / 'config.json'}" if (path / "config.json").is_file() else ""
        raise ValueError(f"config={name!r} is a folder: allowed is a file{run}, or a config's name")
    if name.endswith(".json"):
        return _with_rule(_with_algorithm(read_run(path), algorithm, {}), rule, {})
    module = _module(name)
    config = getattr(module, "config", None)
    if not isinstance(config, Config):
        raise ValueError(f"config={name!r} does not set `config` to a jaxdist.config.Config")
    config = _with_algorithm(config, algorithm, getattr(module, "algorithms", {}))
    return _with_rule(config, rule, getattr(module, "rules", {}))


def _of_old_name(old: "Recipe", rule: str | None, algorithm: str | None) -> "Config":
    parts = dict(part.split("=", 1) for part in old.parts)
    config = load(old.config, old.rule, **parts, **dict(old.options))
    return _with_rule(_with_algorithm(config, algorithm, {}), rule, _module(old.config).rules)


def _with_algorithm(
    config: "Config", algorithm: str | None, settings: Mapping[str, Any]
) -> "Config":
    if algorithm is None:
        return config
    from jaxdist.config import component, read_component

    _, made = read_component(f"algorithm={algorithm}", settings)
    config = dataclasses.replace(config, algorithm=made)
    if made == component("algorithm", "none"):
        return config
    rule, shards = component("rule", "average_gradients"), component("shards", "iid")
    return dataclasses.replace(config, rule=rule, shards=shards)


def _with_rule(config: "Config", rule: str | None, settings: Mapping[str, Any]) -> "Config":
    if rule is None:
        return config
    from jaxdist.config import override, read_component
    from jaxdist.rules import row

    _, made = read_component(f"rule={rule}", settings)
    config = dataclasses.replace(config, rule=made)
    if row(made.factory).momentum and config.optimizer.options().get("momentum"):
        return override(config, optimizer={"momentum": 0.0})
    return config


def _module(name: str) -> ModuleType:
    if name.endswith(".py"):
        from jaxdist.config import own  # JAX, which --list does without

        return own.run(name)
    if name not in (names := [file.stem for file in _files()]):
        if file := old_configs.own_file(name):
            return _module(file)
        from jaxdist.names import nearest

        near = nearest(name, names)
        hint = f"did you mean {near!r}? " if near else ""
        raise ValueError(f"unknown config {name!r}; {hint}--list shows all {len(names)}")
    return importlib.import_module(f"{__name__}.{name}")
