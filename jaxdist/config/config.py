"""The configuration of a run."""

import dataclasses
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Literal

import jax

from jaxdist._compat import configs as old_configs
from jaxdist._compat.table import VALUES as OLD_VALUES
from jaxdist.checks import check_above, check_integer
from jaxdist.config.cohort import Federated
from jaxdist.config.components import SLOTS, Component, component, read_plain
from jaxdist.config.speed import Clock
from jaxdist.data import make_augment
from jaxdist.data.ahead import check_grain
from jaxdist.names import lookup
from jaxdist.training.portable import point_name
from jaxdist.training.record import current_config
from jaxdist.training.run import check_microbatches

_NO_JSON = (json.JSONDecodeError, UnicodeDecodeError, RecursionError)
_OF_ALGORITHM = ("algorithm", "partition", "federated")
_OF_START = ("start", "start_from", "start_prefix")


@dataclasses.dataclass(frozen=True)
class Augment:
    """Random changes of the training images, drawn anew for each example and step."""

    crop: int = 0
    """Pixels of padding on each side before a random crop of the image's own size; 0: none."""
    flip: bool = False
    """Mirror half of the images left to right."""
    cutout: int = 0
    """Side of a random square that is blanked, in pixels; 0: none."""

    def make(self) -> Callable[[jax.Array, jax.Array], jax.Array] | None:
        """The function `augment(x, key) -> x` of a batch, or None where nothing changes."""
        return None if self == Augment() else make_augment(**dataclasses.asdict(self))


@dataclasses.dataclass(frozen=True)
class Mesh:
    """How one worker lies on the devices."""

    fsdp: int = 1
    """Devices per worker, over which its parameters and its batch are split."""
    tensor: int = 1
    """Devices per worker, over which its matrices are split, but not its batch; of models that say
    how, as the Transformer, and not together with fsdp."""

    def __post_init__(self):
        for name, size in vars(self).items():
            check_integer(f"mesh.{name}", size, 1)
        if self.fsdp > 1 and self.tensor > 1:  # XLA's partitioner (jax 0.10) ends the process
            raise ValueError(
                f"mesh.fsdp={self.fsdp}, mesh.tensor={self.tensor}: allowed is one of them, the "
                f"other 1"
            )

    @property
    def devices(self) -> int:
        """Those of a worker."""
        return self.fsdp * self.tensor


@dataclasses.dataclass(frozen=True, kw_only=True)
class Config:
    """Everything that decides the numbers of a run."""

    rule: Component = dataclasses.field(
        default_factory=lambda: component("rule", "average_gradients")
    )
    data: Component
    model: Component
    optimizer: Component = dataclasses.field(default_factory=lambda: component("optimizer", "sgd"))
    schedule: Component = dataclasses.field(default_factory=lambda: component("schedule", "cosine"))
    drop: Component = dataclasses.field(default_factory=lambda: component("drop", "none"))
    shards: Component = dataclasses.field(default_factory=lambda: component("shards", "iid"))
    gradient: Component = dataclasses.field(default_factory=lambda: component("gradient", "plain"))
    task: Component = dataclasses.field(default_factory=lambda: component("task", "classification"))
    loss: Component = dataclasses.field(default_factory=lambda: component("loss", "cross_entropy"))
    objective: Component = dataclasses.field(
        default_factory=lambda: component("objective", "standard")
    )
    attack: Component = dataclasses.field(default_factory=lambda: component("attack", "none"))
    teacher: Component = dataclasses.field(default_factory=lambda: component("teacher", "none"))
    algorithm: Component = dataclasses.field(default_factory=lambda: component("algorithm", "none"))
    partition: Component = dataclasses.field(default_factory=lambda: component("partition", "iid"))
    augment: Augment = Augment()

    workers: int = 8
    """Number of workers, W; 0: as many as the devices have room for."""
    base_workers: int = 0
    """Makes the run elastic, so that it may go on with another number of workers: the number that
    batch size, learning rate and length are meant for. 0: it goes on with its own number only."""
    rescale: Literal["batch", "rate"] = "batch"
    """What an elastic run changes with its number of workers: the batch size, times base_workers /
    workers (rounded, to a multiple of microbatches), or the learning rate, times workers /
    base_workers."""
    batch_size: int = 32
    """Examples per worker and step."""
    microbatches: int = 1
    """Equal parts of a worker's batch whose gradients are computed one after the other and averaged
    before the optimizer, for less memory."""
    precision: Literal["float32", "bf16"] = "float32"
    """What layers compute in. With bf16 parameters, norms, losses, statistics, optimizer and rule
    stay in float32."""
    learning_rate: float = 0.1
    """Peak of the schedule."""
    epochs: float = 10.0
    """Length of the run: passes of each worker over its shard."""
    steps: int | None = None
    """Length of the run in steps; overrides epochs."""
    seed: int = 0
    """Decides the initial parameters, the shards, the batches and the augmentation. With keys of
    the implementation "rbg" (JAX_DEFAULT_PRNG_IMPL=rbg) what is drawn in a step depends on how many
    workers share a device, as `jax.vmap` draws otherwise; "threefry2x32" is the same everywhere."""
    shared_noise: bool = False
    """Perturb all workers alike where gradients are taken at perturbed parameters."""
    label_noise: float = 0.0
    """Fraction of the training labels that are made wrong, the same ones in every run of a seed."""
    batch_norm: Literal["local", "average", "reestimate"] = "average"
    """BatchNorm statistics to evaluate with: each worker's, their mean, or those of new batches."""
    clock: Clock = dataclasses.field(default_factory=Clock)
    asynchronous: bool = False
    """Faster workers take more local steps in a round, or apply averages later, by the clock;
    without a clock real processes take as many as they are fast."""
    round_steps: int = 1
    """Steps in one compiled program."""
    overlap: Literal["inside", "devices", "beside"] = "inside"
    """Where averages that are used later are computed: in the steps' program, or on as many further
    devices (on CPU the only way to overlap). "beside" is the deprecated name of "devices"."""
    local: Literal["vmap", "unroll"] = "vmap"
    """How the gradients of several workers on one device are computed."""
    mesh: Mesh = Mesh()
    federated: Federated = dataclasses.field(default_factory=Federated)
    eval_every: int = 100
    """Steps between evaluations; 0: at the end only."""
    log_every: int = 10
    """Steps between lines of metrics."""
    checkpoint_every: int = 500
    """Steps between checkpoints; 0: at the end only."""
    revive_every: int = 0
    """Steps between looks for workers that are not finite, which then start again from the others;
    0: never."""
    until: str | None = None
    """End at the first evaluation that is so good, as 'test_loss<=0.1', or '0.9' of the headline;
    None: after all steps."""
    start: str | None = None
    """Begin from given parameters: the folder of a run, a file (.npz, .safetensors) that
    jaxdist export wrote, or a published ResNet, as hf://timm/resnet18.a1_in1k or the folder of
    one. It is read at step 0 only."""
    start_from: str = "mean"
    """The model of a run to begin from: mean, center, or a worker's number."""
    start_prefix: tuple[str, ...] = ()
    """Take only leaves whose path begins so, as 'block_0/norm', the rest from the initialiser."""
    read_ahead: int = 2
    """Batches (of compiled rounds: rounds of them) that are read and put on the devices before the
    step that needs them."""
    read_processes: int = 0
    """Processes that read and decode them, by grain; 0: threads of this one."""
    tensorboard: bool = False
    """Write TensorBoard events besides the JSON lines."""
    wandb: str | None = None
    """Write the lines to this project of Weights & Biases as well."""

    def __post_init__(self):
        object.__setattr__(self, "overlap", old_configs.value("overlap", self.overlap))
        least = {"batch_size": 1, "microbatches": 1, "steps": 1}
        for field in dataclasses.fields(self):
            value = getattr(self, field.name)
            if field.type is int or (field.type == int | None and value is not None):
                check_integer(field.name, value, least.get(field.name, 0))
        check_microbatches(self.batch_size, self.microbatches)
        check_grain("read_processes", self.read_processes)
        try:
            point_name(self.start_from)
        except ValueError as error:
            raise ValueError(str(error).replace("which=", "start_from=", 1)) from None
        for name in ("epochs", "learning_rate"):
            check_above(name, getattr(self, name))

    @property
    def devices(self) -> int:
        """How many devices a run of one process asks for where it can force them, on a CPU."""
        return max(self.workers, 1) * self.devices_per_worker

    @property
    def devices_per_worker(self) -> int:
        """Those that its arrays are split over, and as many again to overlap."""
        return self.mesh.devices * (2 if self.overlap == "devices" else 1)

    @property
    def rescaled(self) -> tuple[int, float]:
        """Batch size and learning rate, changed where the run has not its base workers."""
        scale = self.workers / self.base_workers if self.base_workers else 1.0
        if self.rescale == "rate":
            return self.batch_size, self.learning_rate * scale
        part = self.batch_size // self.microbatches
        return self.microbatches * max(1, round(part / scale)), self.learning_rate

    def plain(self) -> dict[str, Any]:
        """The whole configuration as plain JSON types; `from_plain` reads it back."""
        plain = dataclasses.asdict(self)
        plain |= {slot: getattr(self, slot).plain() for slot in SLOTS}
        if self.until is None:
            del plain["until"]
        if self.precision == "float32":
            del plain["precision"]
        if self.start is None:  # as in the runs that were made before there was one
            plain = {name: value for name, value in plain.items() if name not in _OF_START}
        if self.teacher.factory == "none":
            del plain["teacher"]
        if self.algorithm == component("algorithm", "none"):  # as before there were any
            plain = {name: value for name, value in plain.items() if name not in _OF_ALGORITHM}
        return json.loads(json.dumps(plain))  # lists for tuples, as they are read back


def from_plain(plain: Mapping[str, Any]) -> Config:
    """The configuration that `Config.plain` wrote down.

    Raises:
        ValueError: for a key, a factory or an option that does not exist, with the nearest name.
    """
    fields = {field.name: field for field in dataclasses.fields(Config)}
    for name in plain:
        lookup(fields, name, "config key")
    parts = {slot: read_plain(slot, plain[slot]) for slot in SLOTS if slot in plain}
    nested = {"augment": Augment, "clock": Clock, "mesh": Mesh, "federated": Federated}
    read = {name: kind(**plain.get(name, {})) for name, kind in nested.items()}
    read |= {name: tuple(plain[name]) for name in ("start_prefix",) if name in plain}
    read |= {name: new[plain[name]] for name, new in OLD_VALUES.items() if plain.get(name) in new}
    values: dict[str, Any] = {**plain, **parts, **read}
    return Config(**values)


def completed(plain: Mapping[str, Any]) -> Mapping[str, Any]:
    """What `Config.plain` of an earlier version wrote down, with the defaults of what is new.

    Example:
        >>> of_digits = {"data": component("data", "digits"), "model": component("model", "mlp")}
        >>> plain = Config(**of_digits).plain()
        >>> clock = {name: value for name, value in plain["clock"].items() if name != "spread"}
        >>> completed(plain | {"clock": clock}) == plain
        True
    """
    try:
        return from_plain(plain).plain()
    except (TypeError, ValueError):  # of something that is no more, or no whole configuration
        return plain


def read_run(file: Path) -> Config:
    """The configuration of a run, of its `config.json`.

    Raises:
        ValueError: if the file is none, or as `from_plain`.
    """
    try:
        return from_plain(current_config(json.loads(file.read_text()), file)["config"])
    except (*_NO_JSON, KeyError, TypeError, AttributeError):
        raise ValueError(f"{str(file)!r} is not the config.json of a run") from None
