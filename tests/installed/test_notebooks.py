"""Every notebook runs from its first cell to its last against the wheel, outside the checkout.

By default the notebooks are made smaller and share one kernel. With `TESTS_FULL=1` each runs as it
is written, in a kernel of its own. A tiny random model always replaces a download.
"""

import os

import nbformat
import pytest
from jupyter_client import AsyncKernelManager
from jupyter_client.kernelspec import KernelSpec
from nbclient import NotebookClient

from tests.cli.test_finetune import write_checkpoint
from tests.conftest import STARTUP
from tests.installed.conftest import Environment
from tests.pairwise import FULL
from tests.test_notebooks import NOTEBOOKS, code_cells, with_source

pytestmark = pytest.mark.slow

SMALLER = {
    "01": {
        "steps=160": "steps=32",
        "np.arange(16, 161, 16)": "np.arange(16, 33, 16)",
        "steps=40": "steps=2",
        "zip(panels, (0.0, 0.1), strict=True)": "zip(panels[:1], (0.1,), strict=True)",
    },
    "02": {"steps=120": "steps=4", "in (1, 4, 8)": "in (4,)"},
    "03": {
        "steps=660": "steps=2",
        "steps=160": "steps=2",
        "num_samples=4": "num_samples=1",
        "widths=(32,)": "widths=(4,)",
        "in trained.items()": "in [*trained.items()][:1]",
        "train_together(oracle) for name, oracle in oracles.items()": (
            "train_together(oracles[name]) for name in ['SAM']"
        ),
    },
    "04": {'"steps": 64': '"steps": 8', "--steps 64": "--steps 8", "mgrawa local_sgd": "mgrawa"},
    "05": {
        '"steps": 40, "eval_every": 5': '"steps": 1, "eval_every": 1',
        '("fedavg", "scaffold")': '("scaffold",)',
    },
    "06": {'"steps": 400': '"steps": 10', '("sgd", "ewc")': '("ewc",)'},
    "07": {
        "steps=200": "steps=2",
        "seeds=range(4)": "seeds=range(1)",
        "rounds=8": "rounds=1",
        '("random", "entropy", "poal", "ideal")': '("ideal",)',
    },
    "08": {
        "steps=400": "steps=2",
        "(0.25, 0.5, 1.0, 1.5)": "(1.0,)",
        "enumerate(views.items())": "enumerate([*views.items()][1:])",
        "in views.items():": "in [*views.items()][1:]:",
    },
    "09": {"steps=96": "steps=2", "period=8": "period=2", "eval_every=16": "eval_every=2"},
}
"""Replacements in the code of each notebook, by its number. Each must still match."""

OFFLINE = {
    "09": {
        '"hf://HuggingFaceTB/SmolLM2-135M"': '"tiny_model"',
        '["A class definition", "If an exception occurs"]': '["a b", "c"]',
        '"length": 128': '"length": 8',
        "max_new_tokens=40": "max_new_tokens=4",
    },
}
"""Replacements that always apply, because the tests download nothing."""

RESET = '%reset -f\n%config InlineBackend.figure_formats = ["png"]'
"""A cell between two notebooks, so that neither can use the other's variables."""


def cells_of(path):
    cells = code_cells(nbformat.read(path, as_version=nbformat.NO_CONVERT))
    offline = OFFLINE.get(path.name[:2], {})
    for old, new in (SMALLER.get(path.name[:2], {}) | offline).items():
        assert any(old in cell.source for cell in cells), f"{path.name} no longer has {old!r}"
        for cell in [] if FULL and old not in offline else cells:
            cell.source = cell.source.replace(old, new)
    return cells


@pytest.mark.parametrize(
    "paths",
    [[path] for path in NOTEBOOKS] if FULL else [NOTEBOOKS],
    ids=lambda paths: "+".join(path.name[:2] for path in paths),
)
def test_notebooks_run(paths, wheel, tmp_path, monkeypatch):
    """The first notebook installs the wheel from its own first cell; the others find it there."""
    environment = Environment.create(tmp_path / "empty")
    write_checkpoint(tmp_path / "tiny_model")
    notebooks = {path.name: cells_of(path) for path in paths}
    first = notebooks[paths[0].name][0]
    first.source = with_source(first.source, wheel)
    joined = nbformat.v4.new_notebook()
    for cells in notebooks.values():
        joined.cells += [*cells, nbformat.v4.new_code_cell(RESET)]

    class Kernel(AsyncKernelManager):
        argv = (environment.python, "-m", "ipykernel_launcher", "-f", "{connection_file}")
        kernel_spec = KernelSpec(argv=list(argv), language="python", display_name="tests")

    for folder in ("JUPYTER_RUNTIME_DIR", "IPYTHONDIR", "XDG_CACHE_HOME"):
        monkeypatch.setenv(folder, str(tmp_path))
    client = NotebookClient(
        joined,
        timeout=300,
        kernel_manager_class=Kernel,
        resources={"metadata": {"path": str(tmp_path)}},
    )
    quick = {name: os.environ[name] for name in ("XLA_FLAGS", "TESTS_COMPILED", "TESTS_JAX")}
    client.execute(env=environment.variables | quick | {"PYTHONPATH": str(STARTUP)})
    for name, (install, *rest) in notebooks.items():
        printed = "".join(out.get("text", "") for out in install.outputs)
        assert "backend cpu, 8 devices" in printed, name
        shown = [out for cell in rest for out in cell.outputs if "image/png" in out.get("data", {})]
        assert len(shown) == sum(cell.source.count("plt.show()") for cell in rest) > 0, name
