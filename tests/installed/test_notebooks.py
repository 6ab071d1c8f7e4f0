"""Every notebook runs from its first cell to its last against the wheel, outside the checkout."""

import os

import nbformat
import pytest
from jupyter_client import AsyncKernelManager
from jupyter_client.kernelspec import KernelSpec
from nbclient import NotebookClient

from tests.installed.conftest import Environment
from tests.test_notebooks import NOTEBOOKS, code_cells, with_source

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_a_notebook_runs(path, installed, wheel, tmp_path, monkeypatch):
    """The first notebook installs the wheel from its own first cell; the others find it there."""
    notebook = nbformat.read(path, as_version=nbformat.NO_CONVERT)
    install, *rest = code_cells(notebook)
    environment = installed
    if path == NOTEBOOKS[0]:
        environment = Environment.create(tmp_path / "empty")
        install.source = with_source(install.source, wheel)

    class Kernel(AsyncKernelManager):
        argv = (environment.python, "-m", "ipykernel_launcher", "-f", "{connection_file}")
        kernel_spec = KernelSpec(argv=list(argv), language="python", display_name="tests")

    for folder in ("JUPYTER_RUNTIME_DIR", "IPYTHONDIR"):
        monkeypatch.setenv(folder, str(tmp_path))
    client = NotebookClient(
        notebook,
        timeout=300,
        kernel_manager_class=Kernel,
        resources={"metadata": {"path": str(tmp_path)}},
    )
    client.execute(env=environment.variables | {"XLA_FLAGS": os.environ.get("XLA_FLAGS", "")})
    assert "backend cpu, 8 devices" in "".join(out.get("text", "") for out in install.outputs)
    shown = [out for cell in rest for out in cell.outputs if "image/png" in out.get("data", {})]
    assert len(shown) == sum(cell.source.count("plt.show()") for cell in rest) > 0
