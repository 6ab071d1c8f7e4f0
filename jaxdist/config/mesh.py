"""How one worker is sharded across devices."""

import dataclasses

import jax

from jaxdist.checks import check_integer
from jaxdist.models import Model
from jaxdist.specs import Specs, fully_sharded, tensor_parallel
from jaxdist.workers import Workers


@dataclasses.dataclass(frozen=True)
class Mesh:
    """How one worker is sharded across devices.

    Attributes:
        fsdp: Devices per worker for fully sharded data parallelism, which shards parameters and
            batch.
        tensor: Devices per worker for tensor parallelism, which shards matrices but not the batch.
            It needs a model that supports it, such as the Transformer. Combined with fsdp, a
            worker takes fsdp x tensor devices.
    """

    fsdp: int = 1
    tensor: int = 1

    def __post_init__(self) -> None:
        for name, size in vars(self).items():
            check_integer(f"mesh.{name}", size, 1)

    @property
    def devices(self) -> int:
        """Those of a worker."""
        return self.fsdp * self.tensor

    def split(self, workers: Workers, model: Model, name: str) -> Workers:
        """The workers, with the model's parameters split as it says over their axis "tensor"."""
        if self.tensor == 1:
            return workers
        if model.tensor_axis is None:
            raise ValueError(
                f"mesh.tensor={self.tensor}: allowed is 1, as the model "
                f"{name!r} does not say how its parameters are split"
            )
        params, _ = jax.eval_shape(model.init, jax.random.key(0))
        specs = tensor_parallel(params, model.tensor_axis, self.tensor)
        if self.fsdp > 1:
            specs = fully_sharded(params, specs, self.fsdp, model.layer_axis)
        return dataclasses.replace(workers, specs=Specs.read(specs, workers.mesh.axis_names[1:]))
