"""Command lines that 0.1.0 accepted: abbreviated flags, repeated ones, and ones without effect."""

from collections.abc import Collection, Sequence

from jaxdist._compat import table, warn


def spelled_out(command: str, argv: Sequence[str], known: Collection[str]) -> list[str]:
    """The command line with each abbreviation that 0.1.0 understood replaced by its flag.

    Args:
        command: the command's name, as in its usage line.
        argv: its arguments.
        known: the flags that it has now, which are never taken for abbreviations.
    """
    flags, words = table.COMMANDS.get(command, "").split(), []
    for word in argv:
        short, equals, value = word.partition("=")
        meant = [flag for flag in flags if flag.startswith(short)]
        if len(short) > 2 and len(meant) == 1 and short not in known:
            warn.replaced(f"the abbreviation {short}", meant[0])
            word = meant[0] + equals + value
        words.append(word)
    return words


def repeated(what: str, times: int) -> None:
    """Warns that something is given several times."""
    warn.warn(f"{what} is given {times} times, which is deprecated; the last counts: give it once")


def ignored(what: str, why: str) -> None:
    """Warns that a flag or an option has no effect."""
    warn.warn(f"{what} has no effect: {why}. Giving it is deprecated; leave it out")
