"""The first rule of each source file, for tests that cost seconds a rule. `TESTS_FULL=1`: all."""

from jaxdist import rules
from tests.pairwise import FULL

_FIRST = {rule.factory.__module__: name for name, rule in reversed(rules.RULES.items())}
FAMILIES = [name for name in rules.RULES if FULL or name in _FIRST.values()]
