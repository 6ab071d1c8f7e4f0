"""Every name that a release had and that has since been replaced.

This module is data only. To rename something public, add a row here; docs/upgrading.md shows the
rows to users, and tests/compat checks them against what each release offered.
"""

import shlex
from typing import Any, NamedTuple


class Recipe(NamedTuple):
    """The command line that gives the values of an old configuration."""

    config: str
    rule: str
    parts: tuple[str, ...] = ()
    """Values of `--with`."""
    options: tuple[tuple[str, Any], ...] = ()
    """Flags of the form `--component.option`, with their values."""

    def flags(self) -> str:
        """The flags as a user types them."""
        words = ["--config", self.config, "--rule", self.rule]
        words += ["--with", *self.parts] if self.parts else []
        words += [word for flag, value in self.options for word in (f"--{flag}", str(value))]
        return shlex.join(words)


_CENTRAL = (
    *("average_gradients", "cocod", "dasgd", "decoupled", "diloco", "dppf", "eamsgd", "easgd"),
    *("hierarchical_sgd", "lasgd", "lgrawa", "local_sgd", "lsgd", "mgrawa", "overlap_local_sgd"),
    *("post_local_sgd", "slowmo", "streaming_diloco"),
)
_GOSSIP = (
    *("ad_psgd", "al_dsgd", "choco", "dpsgd", "gossip_pga", "matcha", "noloco"),
    *("one_peer_exponential", "sgp"),
)
_CENTRAL_CROP = (("data.random_crop", None),)

CONFIGS: dict[str, Recipe] = {
    **{f"digits_{r}": Recipe("digits", r) for r in _CENTRAL + _GOSSIP if r != "mgrawa"},
    **{f"mnist_{r}": Recipe("mnist", r) for r in _CENTRAL + _GOSSIP},
    **{f"cifar10_{r}": Recipe("cifar10", r) for r in _CENTRAL},
    **{f"cifar10_{r}": Recipe("cifar10_decentralized", r) for r in _GOSSIP},
    "cifar100_lgrawa": Recipe("cifar100", "lgrawa"),
    "imagenet_mgrawa": Recipe("imagenet", "mgrawa", options=_CENTRAL_CROP),
    "imagenet_local_sgd": Recipe(
        "imagenet", "local_sgd", ('model=resnet18(stem="imagenet")',), _CENTRAL_CROP
    ),
    **{
        f"transformer_{r}": Recipe(
            "transformer", r, ("task=classification",), (("model.heads", 4),)
        )
        for r in ("diloco", "lasgd", "local_sgd", "mgrawa", "streaming_diloco")
    },
}
"""The configurations of 0.1.0 that are no recipes any more."""

LATER_RECIPES = (
    "active_digits",
    "cifar10_pod",
    "continual_digits",
    "finetune_lm",
    "gpt2_pod",
    "llama_pod",
)
"""Recipes added since 0.2.0, which must not join the sweeps of earlier command lines."""

CONFIG_FOLDER = "experiments/configs"
"""Where the files of the bundled configurations were."""

VALUES: dict[str, dict[str, str]] = {"overlap": {"beside": "devices"}}
"""Old values of the fields of `Config`, which are also flags."""

_STUDY = "python -m experiments.studies.{}.run"

COMMANDS: dict[str, str] = {
    "jaxdist train": "",
    "jaxdist sweep": "",
    "jaxdist launch": "",
    "jaxdist report": "--help --workdir --out --traceback",
    "jaxdist sharpness": "--help --workdir --out --of --measures --examples --batch_size "
    "--balanced --no-balanced --seed --traceback",
    _STUDY.format("bad_workers"): "--help --workdir --seeds --attacks --steps",
    _STUDY.format("generalization"): "--help --workdir --data --examples --seeds",
    _STUDY.format("logistic"): "--help --workdir --passes --seed",
    _STUDY.format("sample_complexity"): "--help --workdir --data --model --fractions --seeds "
    "--steps --batch_size --learning_rate",
}
"""The commands of 0.1.0, which took a flag twice, with the flags that could be abbreviated."""

UNUSED_OPTIONS = ("decoupled", "diloco", "lasgd", "lsgd", "streaming_diloco")
"""The rules that took options without an effect in 0.1.0."""

MODULES: dict[str, str] = {
    # Replaced in 0.2.0
    "experiments.bad_workers": "experiments.studies.bad_workers.run",
    "experiments.components": "jaxdist.config.components",
    "experiments.config": "jaxdist.config",
    "experiments.generalization": "experiments.studies.generalization.run",
    "experiments.generalization_report": "experiments.studies.generalization.report",
    "experiments.launch.child": "jaxdist.launch.child",
    "experiments.launch.guard": "jaxdist.launch.guard",
    "experiments.launch.output": "jaxdist.launch.output",
    "experiments.launch.processes": "jaxdist.launch.processes",
    "experiments.logistic": "experiments.studies.logistic.run",
    "experiments.optimizers": "jaxdist.config.optimizers",
    "experiments.pace": "jaxdist.config.pace",
    "experiments.sample_complexity": "experiments.studies.sample_complexity.run",
    "jaxdist.compression.exchange": "jaxdist.exchange",
    "jaxdist.models.checks": "jaxdist.checks",
    "jaxdist.training.journal": "jaxdist.training.log",
    "jaxdist.training.newcomers": "jaxdist.training.resize",
    # Replaced in 0.3.0
    "experiments.arguments": "jaxdist.cli.arguments",
    "experiments.cli": "jaxdist.cli",
    "experiments.comparison": "jaxdist.reporting.comparison",
    "experiments.configs": "jaxdist.recipes",
    "experiments.configs.recipes": "jaxdist.recipes.base",
    "experiments.digits_table": "experiments.studies.digits.table",
    "experiments.fitting": "experiments.studies.common.fitting",
    "experiments.flags": "jaxdist.cli.flags",
    "experiments.ignored": "jaxdist.cli.ignored",
    "experiments.labelling": "experiments.studies.common.labelling",
    "experiments.masks": "experiments.studies.common.masks",
    "experiments.panels": "jaxdist.reporting.panels",
    "experiments.preflight_tables": "jaxdist.reporting.preflight",
    "experiments.report_charts": "jaxdist.reporting.charts",
    "experiments.report_page": "jaxdist.reporting.page",
    "experiments.report_runs": "jaxdist.reporting.runs",
    "experiments.seeds": "jaxdist.reporting.seeds",
    "experiments.sharpness_report": "jaxdist.reporting.sharpness",
    "experiments.trainings": "experiments.studies.common.trainings",
    "experiments.trials": "experiments.studies.common.trials",
}
"""Old modules. The other submodules of `CONFIG_PACKAGE` are those of the package it became."""

CONFIG_PACKAGE = "experiments.configs"


def _moved(old: str, new: str, names: str) -> dict[str, str]:
    return {f"{old}.{name}": f"{new}.{name}" for name in names.split()}


_GENERALIZATION, _LOGISTIC = "experiments.studies.generalization", "experiments.studies.logistic"

NAMES: dict[str, str] = {
    **_moved("jaxdist.collectives", "jaxdist.steps", "at_step when Tree"),
    **_moved("jaxdist.compression.base", "jaxdist.checks", "check_fraction"),
    **_moved("jaxdist.compression.exchange", "jaxdist.exchange.compressed", "Memory"),
    "jaxdist.compression.exchange.Leader": "jaxdist.exchange.leader",
    "jaxdist.compression.exchange.Wire": "jaxdist.exchange.wire",
    **_moved(
        "jaxdist.rules.base",
        "jaxdist.checks",
        "check_between check_choice check_period check_positive",
    ),
    **_moved("jaxdist.rules.mixing", "jaxdist.trees", "choose"),
    **_moved("jaxdist.training.journal", "jaxdist.training.due", "passed traffic_of"),
    "jaxdist.training.newcomers.newcomer": "jaxdist.training.resize.joined",
    **_moved("jaxdist.trees", "jaxdist.parts", "on_flat"),
    **_moved("experiments.generalization", f"{_GENERALIZATION}.grid", "GRID MEASURED name_of"),
    "experiments.generalization.said": f"{_GENERALIZATION}.run.shown",
    **_moved("experiments.logistic", f"{_LOGISTIC}.report", "Curve TARGETS plot table"),
    **_moved("experiments.report", "jaxdist.reporting.charts", "ACROSS NOTE"),
    **_moved("experiments.report", "jaxdist.reporting.report", "INSTEAD MANY_WORKERS render"),
    **_moved("experiments.report", "jaxdist.reporting.runs", "Run flatten read summarize"),
    **_moved("experiments.sharpness", "jaxdist.training.portable", "Point"),
}
"""Names that left their module, or went elsewhere than the rest of an old module."""

ADAPTED: dict[str, str] = {
    "experiments.pace.Clock": "jaxdist.config.Clock, with keyword arguments",
    "jaxdist.compression.exchange.Means": 'jaxdist.exchange.means, kind="changes" if no reference',
    "jaxdist.models.checks.choice": "jaxdist.checks.check_choice",
    "jaxdist.models.checks.image": 'jaxdist.checks.check_image("input_shape", shape, least)',
    "jaxdist.models.checks.integer": "jaxdist.checks.check_integer",
    "jaxdist.models.checks.integers": "jaxdist.checks.check_sizes",
    "jaxdist.models.checks.rate": 'jaxdist.checks.check_fraction(name, value, "[0, 1)")',
    "jaxdist.topology.matcha.check_budget": 'jaxdist.checks.check_fraction("budget", budget)',
    "jaxdist.training.evaluate.chunk_shapes": "jaxdist.training.evaluate.programs",
    "jaxdist.training.evaluate.placed": "jaxdist.training.evaluate.programs",
}
"""Names whose replacement takes other arguments; `adapters.ADAPTERS` has an entry for each."""

METHODS: dict[str, dict[str, str]] = {
    "jaxdist.training.faults.StopSignal": {"told": "requested"},
    "jaxdist.training.multihost.Store": {"meet": "barrier", "tell": "set", "told": "get"},
}
"""Renamed methods, by class."""

KEYWORDS: dict[str, dict[str, str]] = {"jaxdist.sharpness.picture.plot": {"found": "results"}}
"""Renamed arguments, by function."""

RUN_TASK: dict[str, str] = {
    "model": "task=jaxdist.tasks.classification(model, dataset)",
    "loss": "task=jaxdist.tasks.classification(model, dataset, loss=loss)",
    "test_loss": "a task whose `measure` gives that loss",
    "augment": "task=jaxdist.tasks.classification(model, dataset, augment=augment)",
}
"""Arguments and attributes of `Run` that are now part of its task."""

RUN_WAY: dict[str, str] = {
    "round_steps": "way=jaxdist.training.ways.Rounds(round_steps)",
    "beside": "way=jaxdist.training.ways.Overlap(beside)",
    "trigger": "way=jaxdist.training.ways.Asynchronous(trigger)",
    "grants": "way=jaxdist.training.ways.Asynchronous(trigger, grants)",
    "patience": "way=jaxdist.training.ways.Asynchronous(trigger, patience=patience)",
}
"""Arguments and attributes of `Run` that are now part of its execution mode."""
