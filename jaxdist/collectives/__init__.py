"""Every collective that jaxdist uses, written for one worker.

An axis is a name (a mesh axis under `shard_map`, or a `vmap` axis), or the pair `("worker",
"local")` of a mesh axis and a `vmap` axis inside it, for several workers on a device. JAX reduces
over such a pair directly, but gathers and permutes over one name at a time: the difference is dealt
with here and nowhere else. As in JAX, what all workers have alike does not vary over the axis.

Never differentiate through these: under `vmap` the derivative of a mean is W times too large.
"""

from jaxdist._compat import names as old_names
from jaxdist.axes import Axis as Axis
from jaxdist.axes import index as index
from jaxdist.axes import size as size
from jaxdist.collectives.groups import Groups
from jaxdist.collectives.messages import (
    all_gather,
    all_to_all,
    gather_shares,
    on_one_device,
    permute,
    received,
    shares_of,
    sum_shares,
)
from jaxdist.collectives.reductions import (
    from_argmin,
    gather_scalars,
    max,
    mean,
    min,
    sum,
    sum_of_parts,
)

__all__ = [
    "Groups",
    "all_gather",
    "all_to_all",
    "from_argmin",
    "gather_scalars",
    "gather_shares",
    "max",
    "mean",
    "min",
    "on_one_device",
    "permute",
    "received",
    "shares_of",
    "sum",
    "sum_of_parts",
    "sum_shares",
]


old_names.keep(__name__)
