"""Writes the table of all rules on the digits into RESULTS.md, from the comparison of a sweep.

`python -m experiments.digits_table --iid runs/digits --skewed runs/digits_skewed` keeps the sweeps'
numbers in `experiments/digits.json`; the tests hold that the table is made of them, and has every
rule. Rules that the skewed sweep lacks have empty cells.
"""

import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from jaxdist import cli, files
from jaxdist.reporting.seeds import spread
from jaxdist.rules import RULES

FOLDER = Path(__file__).parent
RESULTS, NUMBERS = FOLDER / "RESULTS.md", FOLDER / "digits.json"
MARKED = re.compile(r"(<!-- digits: begin -->\n\n).*(\n\n<!-- digits: end -->)", re.DOTALL)
ACCURACIES = {"test_accuracy": "mean model", "worst_worker_accuracy": "worst worker"}
MEASURES = (*ACCURACIES, "test_loss", "bytes_sent_per_worker")

Numbers = Mapping[str, Mapping[str, Mapping[str, Sequence[float]]]]
"""By sweep ("iid", "skewed"), rule and measure, a value for each seed."""


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line and the comparisons, and writes both files."""
    parser = cli.Parser(
        prog="python -m experiments.digits_table",
        description="Writes the table of all rules on the digits into RESULTS.md.",
    )
    parser.add_argument("--iid", type=cli.path, required=True, help="folder of the sweep")
    parser.add_argument("--skewed", type=cli.path, help="that of one with skewed labels")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        numbers = {name: read(folder) for name, folder in vars(args).items() if folder is not None}
        if missing := [name for name in RULES if name not in numbers["iid"]]:
            raise ValueError(f"iid={args.iid} has no {', '.join(missing)}: allowed are all rules")
        files.write_atomically(NUMBERS, json.dumps(numbers, indent=1) + "\n")
        files.write_atomically(RESULTS, rewritten(RESULTS.read_text(), numbers))
    print(table(numbers))


def read(workdir: Path) -> dict[str, Any]:
    """What the table needs of a sweep's `comparison.json`, by rule."""
    try:
        compared = json.loads((workdir / "comparison.json").read_text())
    except OSError as error:
        raise ValueError(f"{error.filename}: {error.strerror}") from error
    of = {each["rule"]["factory"]: each for each in compared.values()}
    return {name: {m: of[name][m]["values"] for m in MEASURES} for name in RULES if name in of}


def table(numbers: Numbers) -> str:
    """The table as Markdown, a row for each rule in the order of `RULES`."""
    columns = [(sweep, m) for sweep in numbers for m in ACCURACIES]
    heads = [f"{ACCURACIES[m]}{', skewed' * (sweep == 'skewed')}" for sweep, m in columns]
    rows = [f"| rule | {' | '.join(heads)} | MB sent |", f"|---|{'---|' * len(heads)}---|"]
    for name, of in numbers["iid"].items():
        cells = []
        for sweep, measure in columns:
            there = numbers[sweep].get(name)
            cells.append("" if there is None else spread(there[measure], 100))
        sent = of["bytes_sent_per_worker"]
        rows.append(f"| `{name}` | {' | '.join(cells)} | {sum(sent) / len(sent) / 1e6:.1f} |")
    return "\n".join(rows)


def rewritten(text: str, numbers: Numbers) -> str:
    """The document with this table between its two markers."""
    return MARKED.sub(lambda marked: f"{marked[1]}{table(numbers)}{marked[2]}", text)


if __name__ == "__main__":
    main()
