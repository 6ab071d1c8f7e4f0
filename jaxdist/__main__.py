"""The `jaxdist` command: lists the commands and runs one. It imports only the standard library."""

import importlib
import sys
from collections.abc import Sequence

from jaxdist._version import __version__
from jaxdist.launch.allocator import keep_freed_memory
from jaxdist.launch.deadline import exit_within
from jaxdist.names import missing_extra, nearest

COMMANDS = {
    "train": "train one recipe, or resume it",
    "sweep": "train several recipes, rules or seeds and compare them",
    "report": "write an HTML page about runs",
    "export": "write a run's model to a .safetensors or .npz file",
    "sample": "continue a text with a run's or a pretrained language model",
    "select": "choose the examples of a folder or table to label next",
    "prepare": "download and prepare a tensorflow-datasets data set",
    "tokenize": "tokenise text into shards for training a language model",
    "preflight": "estimate memory, communication and step time on accelerators",
    "sharpness": "measure the sharpness of the loss at a checkpoint",
    "robustness": "measure accuracy under adversarial attacks",
    "launch": "start several processes on this machine, or print a cluster template",
    "distill": "train a student together with local teacher processes",
    "teacher": "serve a run's soft labels, or write them to a file",
    "coordinator": "assign teachers to students",
    "clients": "show how a recipe's data are partitioned among federated clients",
}
"""What each command does. Its code is the module of that name in `jaxdist.cli`."""


def usage() -> str:
    """The list of commands."""
    rows = "\n".join(f"  {name:13}{purpose}" for name, purpose in COMMANDS.items())
    return (
        f"usage: jaxdist COMMAND [options]\n\ncommands:\n{rows}\n\n"
        "`jaxdist COMMAND --help` shows a command's options, and `jaxdist --version` the version.\n"
        "Try: jaxdist train --config digits_mgrawa --workdir runs/digits_mgrawa"
    )


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the command that the first argument names."""
    name, *arguments = (sys.argv[1:] if argv is None else argv) or ["--help"]
    if name in ("-h", "--help", "--version"):
        if arguments:
            _fail(f"{name} takes no arguments; for a command's options: jaxdist COMMAND --help")
        print(f"jaxdist {__version__}" if name == "--version" else usage())
        return
    if name not in COMMANDS:
        near = nearest(name, COMMANDS)
        hint = f"did you mean {near!r}?" if near else f"expected one of {', '.join(COMMANDS)}"
        _fail(f"unknown command {name!r}; {hint}")
    if argv is None and name in ("train", "sweep", "select", "sharpness", "robustness", "teacher"):
        keep_freed_memory()
    try:
        importlib.import_module(f"jaxdist.cli.{name}").main(arguments)
    except ModuleNotFoundError as error:
        if "--traceback" in arguments or (advice := missing_extra(error)) is None:
            raise
        _fail(f"jaxdist {name} {advice}")
    except SystemExit as stop:
        if argv is None and isinstance(stop.__context__, OSError) and isinstance(stop.code, int):
            exit_within(10, stop.code)
        raise


def _fail(message: str) -> None:
    print(f"error: {message}", file=sys.stderr)
    raise SystemExit(2)


if __name__ == "__main__":
    main()
