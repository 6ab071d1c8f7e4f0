"""Communication volume: the bytes sent by a traced rule or by a compiled program.

`Traffic.of` traces a transformation once and knows from then on, exactly and without running it,
what any step sends. `compiled` reads the collectives out of compiled HLO. Tests hold one against
the other.
"""

from jaxdist.traffic.collective import Collective
from jaxdist.traffic.hlo import array_bytes, compiled, groups_of
from jaxdist.traffic.traced import Due, Traffic, is_counting, only_when, record

__all__ = [
    "Collective",
    "Due",
    "Traffic",
    "array_bytes",
    "compiled",
    "groups_of",
    "is_counting",
    "only_when",
    "record",
]
