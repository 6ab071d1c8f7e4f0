"""Which configurations can be trained in stages."""

from jaxdist.config.config import Config
from jaxdist.training import Stages


def stages_of(config: Config) -> Stages | None:
    """The configuration's staged method; None for an ordinary run.

    Raises:
        ValueError: naming the first setting that cannot be combined with it.
    """
    if (stages := config.stages()) is None:
        return None
    name = f"stages={config.stages.factory}"
    unsupported = {
        f"algorithm={config.algorithm.factory} (federated runs)": config.algorithm() is not None,
        "asynchronous=True": config.asynchronous,
        f"round_steps={config.round_steps}": config.round_steps > 1,
        f"overlap={config.overlap}": config.overlap != "inside",
        "a virtual clock": bool(config.clock.step_seconds or config.clock.budget),
        f"teacher={config.teacher.factory}": config.teacher.factory != "none",
        f"shards={config.shards.factory}: each stage is dealt to the workers at random": (
            config.shards.factory != "iid"
        ),
        "attack=label_flip": config.attack.factory == "label_flip",
        "rule.shard_state": config.rule.options().get("shard_state") is not None,
    }
    for setting, is_set in unsupported.items():
        if is_set:
            raise ValueError(f"{name} does not support {setting}")
    for slot, needed in stages.requires.items():
        if (given := getattr(config, slot).factory) != needed:
            raise ValueError(f"{name} does not support {slot}={given}: use --with {slot}={needed}")
    return stages
