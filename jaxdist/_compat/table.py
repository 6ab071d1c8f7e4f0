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
