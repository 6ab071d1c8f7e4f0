"""The notebooks' form and their install cell; `tests/installed` runs them."""

import importlib.util
import shutil
import subprocess
import types
from pathlib import Path

import nbformat
import pytest

NOTEBOOKS = sorted((Path(__file__).parents[1] / "colab").glob("*.ipynb"))
GIT = "git+https://example.org/jaxdist.git"


def code_cells(notebook):
    return [cell for cell in notebook.cells if cell.cell_type == "code"]


def install_cell(path=NOTEBOOKS[0]):
    return code_cells(nbformat.read(path, as_version=nbformat.NO_CONVERT))[0].source


def with_source(cell, source):
    assert cell.startswith('SOURCE = ""')
    return cell.replace('""', repr(str(source)), 1)


def test_all_notebooks_have_the_same_install_cell():
    assert len(NOTEBOOKS) >= 8
    assert len({install_cell(path) for path in NOTEBOOKS}) == 1


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_a_notebook_is_thin_and_has_no_outputs(path):
    notebook = nbformat.read(path, as_version=nbformat.NO_CONVERT)
    nbformat.validate(notebook)
    assert len(notebook.cells) <= 15
    assert notebook.cells[0].cell_type == "markdown"
    for cell in code_cells(notebook):
        assert cell.outputs == []
        assert cell.execution_count is None


@pytest.fixture
def runtime(monkeypatch):
    """Runs the install cell on a simulated runtime, and returns what pip is asked to install."""

    def run(source, *, cuda=None, plugin=False, tpu=False, status=0):
        asked = []

        def program(words, **_):
            if words == ["nvidia-smi"]:
                return types.SimpleNamespace(stdout=f"| Driver Version: 1  CUDA Version: {cuda} |")
            asked.extend(words[words.index("-q") + 1 :])
            return types.SimpleNamespace(returncode=status, stderr="no such repository")

        with monkeypatch.context() as patch:
            patch.setattr(subprocess, "run", program)
            patch.setattr(shutil, "which", lambda name: cuda and name)
            patch.setattr(importlib.util, "find_spec", lambda name: plugin or None)
            patch.setattr(Path, "glob", lambda *_: ["/dev/accel0"] * tpu)
            patch.delenv("TPU_ACCELERATOR_TYPE", raising=False)
            exec(with_source(install_cell(), source), {})
        return asked

    return run


@pytest.mark.parametrize(
    ("machine", "jax"),
    [
        ({}, "jax"),
        ({"cuda": "12.4"}, "jax[cuda12]"),
        ({"cuda": "13.0"}, "jax[cuda13]"),
        ({"cuda": "13.0", "plugin": True}, "jax[cuda12]"),  # the plugin that is already there
        ({"tpu": True}, "jax[tpu]"),
    ],
)
def test_the_accelerator_plugin_is_installed_together_with_jax(runtime, machine, jax, capsys):
    assert runtime(GIT, **machine) == [f"jaxdist[train] @ {GIT}", jax]
    assert "backend cpu" in capsys.readouterr().out


def test_the_source_is_a_git_url_a_wheel_or_a_folder(runtime, tmp_path):
    wheel = tmp_path / "jaxdist 1.whl"
    wheel.touch()
    remote = "https://example.org/jaxdist-1-py3-none-any.whl"
    urls = {GIT[4:]: GIT, remote: remote, wheel: wheel.as_uri(), tmp_path: tmp_path.as_uri()}
    for source, url in urls.items():
        assert runtime(source)[0] == f"jaxdist[train] @ {url}"


def test_a_missing_or_wrong_source_stops_the_notebook(runtime):
    with pytest.raises(RuntimeError, match="Set SOURCE above to a git URL"):
        runtime("")
    with pytest.raises(FileNotFoundError, match="'jaxdist_1' is not a URL, a file or a folder"):
        runtime("jaxdist_1")
    with pytest.raises(RuntimeError, match="no such repository"):
        runtime(GIT, status=1)
