"""The arguments and attributes that `Run` had in 0.1.0, translated to its `task` and `way`."""

import functools
import importlib
import inspect
from typing import Any

from jaxdist._compat import table, warn
from jaxdist._compat.names import resolve

_WAYS = "jaxdist.training.ways"
_PLAIN = {"round_steps": 1, "beside": None, "trigger": None, "grants": None, "patience": 600.0}


def remember(loss: Any, /, **arguments: Any) -> None:
    """Notes what `supervised` made a task of, so that `run.model` and its like can be answered.

    The note is on the task's loss function: a task that is given another loss has no note.
    """
    loss.made_of = arguments


def keep(kind: Any) -> None:
    """Gives the class `Run` its old arguments and attributes. Without `way` it takes every step."""
    init, replacements = kind.__init__, table.RUN_TASK | table.RUN_WAY
    defaults = dict.fromkeys(table.RUN_TASK) | _PLAIN
    defaults["loss"] = resolve("jaxdist.losses.cross_entropy")

    @functools.wraps(init)
    def with_old_arguments(self: Any, **given: Any) -> None:
        old = {name: given.pop(name) for name in replacements if name in given}
        for name in old:
            warn.replaced(f"Run({name}=)", replacements[name])
        of_task = {name: old[name] for name in table.RUN_TASK if name in old}
        of_way = {name: old[name] for name in table.RUN_WAY if name in old}
        if "dataset" in given:
            given["task"] = _task(given.get("task"), given["dataset"], of_task)
        if of_way or given.get("way") is None:
            before = _PLAIN if given.get("way") is None else _of_way(given["way"], ValueError)
            given["way"] = _way(**before | of_way)
        init(self, **given)

    signature, keyword = inspect.signature(init), inspect.Parameter.KEYWORD_ONLY
    parameters = [
        each.replace(default=None) if each.name in ("task", "way") else each
        for each in signature.parameters.values()
    ]
    parameters += [inspect.Parameter(name, keyword, default=defaults[name]) for name in defaults]
    vars(with_old_arguments)["__signature__"] = signature.replace(parameters=parameters)
    kind.__init__ = with_old_arguments
    for name, default in defaults.items():
        setattr(kind, name, _Attribute(name, default))


class _Attribute:
    """An old field. On the class it is the field's default, as in any dataclass."""

    def __init__(self, name: str, default: Any):
        self.name, self.default = name, default

    def __get__(self, run: Any, kind: type | None = None) -> Any:
        if run is None:
            return self.default
        if self.name in table.RUN_TASK:
            part, values = "task", _of_task(run.task, AttributeError)
        else:
            part, values = "way", _of_way(run.way, AttributeError)
        warn.replaced(f"Run.{self.name}", f"Run.{part}")
        return values[self.name]


def _of_task(task: Any, error: type[Exception]) -> dict[str, Any]:
    """The arguments of `supervised`, with the user's own `test_loss` where `Run` was given one."""
    if not hasattr(task.loss, "made_of"):
        raise error(
            "model, loss, test_loss and augment belong to runs with a plain supervised task; "
            "this run has another task, so use Run.task"
        )
    return task.loss.made_of | getattr(task.loss, "given_to_run", {})


def _task(task: Any, dataset: Any, changes: dict[str, Any]) -> Any:
    """The task of a new run, or of one from `dataclasses.replace`, after these changes."""
    if task is None:
        if "model" not in changes:
            raise TypeError("Run() is missing the argument 'task'")
        task = resolve("jaxdist.tasks.classification")(changes["model"], dataset)
        changes = {"loss": resolve("jaxdist.losses.cross_entropy"), "test_loss": None} | changes
    elif not changes and not _of_other_data(task, dataset):
        return task
    arguments = _of_task(task, ValueError) | changes | {"dataset": dataset}
    test_loss = arguments["test_loss"]
    arguments["test_loss"] = test_loss or arguments["loss"]
    task = resolve("jaxdist.tasks.supervised.supervised")(**arguments)._replace(split=task.split)
    task.loss.given_to_run = {"test_loss": test_loss}
    return task


def _of_other_data(task: Any, dataset: Any) -> bool:
    """Whether a task from old arguments must be remade, to normalise by the run's new data set."""
    return hasattr(task.loss, "given_to_run") and task.loss.made_of["dataset"] is not dataset


def _of_way(way: Any, error: type[Exception]) -> dict[str, Any]:
    ways = importlib.import_module(_WAYS)
    if isinstance(way, ways.Rounds):
        return _PLAIN | {"round_steps": way.steps}
    if isinstance(way, ways.Overlap):
        return _PLAIN | {"beside": way.workers}
    if isinstance(way, ways.Asynchronous):
        return _PLAIN | {name: getattr(way, name) for name in ("trigger", "grants", "patience")}
    if isinstance(way, ways.EveryStep):
        return _PLAIN
    raise error(f"{', '.join(_PLAIN)} do not apply to a {type(way).__name__}; use Run.way")


def _way(round_steps: int, beside: Any, trigger: int | None, grants: Any, patience: float) -> Any:
    ways = importlib.import_module(_WAYS)
    resolve("jaxdist.checks.check_integer")("round_steps", round_steps, 1)
    chosen = {}
    if round_steps > 1:
        chosen["round_steps"] = ways.Rounds(round_steps)
    if beside is not None:
        chosen["beside"] = ways.Overlap(beside)
    if trigger is not None:
        chosen["trigger"] = ways.Asynchronous(trigger, grants, patience)
    elif grants is not None:
        raise ValueError("grants are given without trigger; give both or neither")
    if len(chosen) > 1:
        raise ValueError(f"{' and '.join(chosen)} are given; a run has one execution mode")
    return next(iter(chosen.values()), ways.EveryStep())
