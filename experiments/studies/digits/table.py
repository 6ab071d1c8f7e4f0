"""Updates the table of all rules on the digits in RESULTS.md, from the comparisons of two sweeps.

`python -m experiments.studies.digits.table --iid runs/digits --skewed runs/digits_skewed` stores
each seed's numbers in `digits.json` beside this file, and the table in `experiments/results/data/`.
Run it in the checkout that trained the sweeps: it notes that commit. Rules that the skewed sweep
lacks have empty cells.
"""

import dataclasses
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from experiments.results import measurement, page, record
from jaxdist import cli, files
from jaxdist.reporting.seeds import spread
from jaxdist.rules import RULES

NUMBERS = Path(__file__).with_name("digits.json")
ACCURACIES = {"test_accuracy": "mean model", "worst_worker_accuracy": "worst worker"}
MEASURES = (*ACCURACIES, "test_loss", "bytes_sent_per_worker")

Numbers = Mapping[str, Mapping[str, Mapping[str, Sequence[float]]]]
"""By sweep ("iid", "skewed"), rule and measure, a value for each seed."""


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line and the comparisons, and writes the numbers and the page."""
    parser = cli.Parser(
        prog="python -m experiments.studies.digits.table",
        description="Writes the table of all rules on the digits into RESULTS.md.",
    )
    parser.add_argument("--iid", type=cli.path, required=True, help="folder of the sweep")
    parser.add_argument("--skewed", type=cli.path, help="that of one with skewed labels")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        numbers = {name: read(folder) for name, folder in vars(args).items() if folder is not None}
        if missing := [name for name in RULES if name not in numbers["iid"]]:
            raise ValueError(f"iid={args.iid} has no {', '.join(missing)}: allowed are all rules")
        new = dataclasses.replace(tabulated(numbers), commit=record.commit(), source="recorded")
        files.write_atomically(NUMBERS, json.dumps(numbers, indent=1) + "\n")
        measurement.write("digits", new)
        page.write()
    print(table(numbers))


def read(workdir: Path) -> dict[str, Any]:
    """What the table needs of a sweep's `comparison.json`, by rule."""
    try:
        compared = json.loads((workdir / "comparison.json").read_text())
    except OSError as error:
        raise ValueError(f"{error.filename}: {error.strerror}") from error
    of = {each["rule"]["factory"]: each for each in compared.values()}
    return {name: {m: of[name][m]["values"] for m in MEASURES} for name in RULES if name in of}


def tabulated(numbers: Numbers) -> measurement.Measurement:
    """The stored measurement with these numbers, a row for each rule in the order of `RULES`."""
    columns = [(sweep, m) for sweep in numbers for m in ACCURACIES]
    heads = [f"{ACCURACIES[m]}{', non-IID' * (sweep == 'skewed')}" for sweep, m in columns]
    rows = []
    for name, of in numbers["iid"].items():
        cells = []
        for sweep, measure in columns:
            there = numbers[sweep].get(name)
            cells.append("" if there is None else spread(there[measure], 100))
        sent = of["bytes_sent_per_worker"]
        rows.append([f"`{name}`", *cells, f"{sum(sent) / len(sent) / 1e6:.1f}"])
    stored = measurement.read("digits")
    return dataclasses.replace(stored, columns=["rule", *heads, "MB sent"], rows=rows)


def table(numbers: Numbers) -> str:
    """The table as Markdown."""
    return tabulated(numbers).table()


if __name__ == "__main__":
    main()
