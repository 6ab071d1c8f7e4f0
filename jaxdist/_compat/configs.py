"""Old names and paths of the bundled configurations, and the patterns that matched them."""

import fnmatch
from collections.abc import Collection
from pathlib import Path

from jaxdist._compat import table, warn

FOLDER = Path(__file__).parents[2] / table.CONFIG_FOLDER
"""In a checkout, where users could add configurations of their own."""


def of_path(text: str, recipes: Collection[str]) -> str:
    """The name or pattern that the old path of a bundled configuration stands for, else `text`.

    A file that exists at that path is the user's own, and is left alone.
    """
    path = Path(text)
    if not path.match(f"{table.CONFIG_FOLDER}/*.py") or path.exists():
        return text
    if path.stem in table.CONFIGS:  # which warns when it is loaded
        return path.stem
    if not fnmatch.filter([*recipes, *table.CONFIGS], path.stem):
        return text
    warn.replaced(f"the path {text}", f"the name {path.stem}")
    return path.stem


def own_file(name: str) -> str | None:
    """The path of a configuration that the user left in `FOLDER`, with a warning; else None."""
    if not name.isidentifier() or not (path := FOLDER / f"{name}.py").is_file():
        return None
    warn.replaced(f"config {name!r}", f"the path of your file, {path}")
    return str(path)


def replacement(name: str) -> table.Recipe | None:
    """What an old configuration is now, with a warning; None if `name` is not an old name."""
    if (recipe := table.CONFIGS.get(name)) is not None:
        warn.replaced(f"config {name!r}", recipe.flags())
    return recipe


def candidates(pattern: str, recipes: Collection[str]) -> list[str]:
    """The recipes that a pattern may match: later ones only if it matched nothing in a release."""
    released = [name for name in recipes if name not in table.LATER_RECIPES]
    return released if fnmatch.filter([*released, *table.CONFIGS], pattern) else [*recipes]


def matches(pattern: str, recipes: Collection[str], workdir: Path | None) -> list[str]:
    """The configurations that a sweep's pattern stands for, old names among them or not.

    One pattern can mean two things: 'digits_*' matched 27 configurations in 0.1.0 and one in
    0.2.0. A sweep that has begun keeps the meaning that its folders show. A new sweep includes the
    old names if the pattern would otherwise match at most one recipe, which is not what patterns
    are written for. A recipe is left out only if all the old names that it replaced are included.

    Args:
        pattern: as for `fnmatch`.
        recipes: the current names.
        workdir: the folder of the sweep.
    """
    current, old = fnmatch.filter(recipes, pattern), fnmatch.filter(table.CONFIGS, pattern)
    folders = workdir.iterdir() if workdir is not None and workdir.is_dir() else ()
    begun = {folder.name.partition(",")[0] for folder in folders}
    if begun.isdisjoint(old) and (len(current) > 1 or not begun.isdisjoint(current)):
        return current
    covered = {table.CONFIGS[name].config for name in old}
    covered -= {recipe.config for name, recipe in table.CONFIGS.items() if name not in old}
    return sorted({*current, *old} - covered)


def value(field: str, given: str) -> str:
    """The current value of a field of `Config`, with a warning if `given` is an old one."""
    if (new := table.VALUES[field].get(given)) is None:
        return given
    warn.replaced(f"{field} {given!r}", f"{new!r} (--{field} {new})")
    return new
