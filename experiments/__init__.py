"""Studies, benchmarks and claims, and scripts that forward to the `jaxdist` commands."""

import importlib
import sys


def forward(name: str, command: str) -> None:
    """Makes the module `name` stand for `jaxdist COMMAND`, whether it is run or imported."""
    if name == "__main__":
        from jaxdist.__main__ import main

        main([command, *sys.argv[1:]])
    else:
        sys.modules[name] = importlib.import_module(f"jaxdist.cli.{command}")
