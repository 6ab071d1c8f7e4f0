"""Per-worker optimizers: learning rate drops, resets between rounds, Muon and SPFB.

Plain optax transformations. `autodrop` and `plateau` go after any optimizer, `reset_every` around
one; `spfb` and `lspfb` train models whose logits are linear in the parameters, and nothing else.
"""

from jaxdist.optimizers.autodrop import AutoDropState, autodrop
from jaxdist.optimizers.log_linear import Bound, partition_bound
from jaxdist.optimizers.lspfb import LspfbState, lspfb
from jaxdist.optimizers.muon import muon
from jaxdist.optimizers.plateau import PlateauState, plateau
from jaxdist.optimizers.roles import matrices
from jaxdist.optimizers.spfb import SpfbState, batch_majorization, spfb
from jaxdist.rules.reset import ResetEveryState, reset_every

__all__ = [
    "AutoDropState",
    "Bound",
    "LspfbState",
    "PlateauState",
    "ResetEveryState",
    "SpfbState",
    "autodrop",
    "batch_majorization",
    "lspfb",
    "matrices",
    "muon",
    "partition_bound",
    "plateau",
    "reset_every",
    "spfb",
]
