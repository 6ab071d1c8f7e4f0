"""Studies, benchmarks and claims, and scripts that forward to the `jaxdist` commands.

Modules that earlier releases had here can still be imported: see docs/upgrading.md.
"""

import sys

from jaxdist._compat import modules

modules.install(__name__)


def forward(name: str, command: str) -> None:
    """Makes the module `name` stand for `jaxdist COMMAND`, whether it is run or imported."""
    if name == "__main__":
        from jaxdist.__main__ import main

        main([command, *sys.argv[1:]])
    else:
        modules.stand_in(sys.modules[name], f"jaxdist.cli.{command}")
