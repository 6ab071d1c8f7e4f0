"""The wheel, installed into an environment that cannot import the checkout."""

import dataclasses
import os
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@dataclasses.dataclass(frozen=True)
class Environment:
    """A virtual environment with the dependencies of the tests' Python, but not its jaxdist."""

    folder: Path

    @classmethod
    def create(cls, folder):
        venv.create(folder, symlinks=True)
        (packages,) = folder.glob("lib/python*/site-packages")
        # Python does not read the .pth files of a folder added this way, so no editable install.
        (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
        return cls(folder)

    @property
    def python(self):
        return str(self.folder / "bin" / "python")

    @property
    def variables(self):
        """A user's environment variables, without the tests' compiler flags, caches and malloc."""
        ours = ("JAX_", "XLA_", "TESTS_", "PYTHON", "MPLBACKEND", "LD_PRELOAD", "GLIBC_TUNABLES")
        kept = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
        offline = {"PIP_NO_INDEX": "1", "JAX_PLATFORMS": "cpu", "TPU_SKIP_MDS_QUERY": "1"}
        return kept | offline

    def run(self, program, *arguments, cwd, **variables):
        done = subprocess.run(
            [self.folder / "bin" / program, *map(str, arguments)],
            cwd=cwd,
            env=self.variables | variables,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


@pytest.fixture(scope="session")
def wheel(tmp_path_factory):
    """Built from a copy, so that the build leaves nothing in the checkout."""
    folder = tmp_path_factory.mktemp("wheel")
    source = folder / "source"
    for name in ("jaxdist", "experiments"):
        shutil.copytree(ROOT / name, source / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    build = ["wheel", "-q", "--no-deps", "--no-build-isolation", "--no-index", "-w", folder, source]
    subprocess.run([sys.executable, "-m", "pip", *build], check=True)
    return next(folder.glob("jaxdist-*.whl"))


@pytest.fixture(scope="session")
def installed(wheel, tmp_path_factory):
    environment = Environment.create(tmp_path_factory.mktemp("installed"))
    install = ["install", "-q", "--no-deps", "--ignore-installed", wheel]
    environment.run("python", "-m", "pip", *install, cwd=environment.folder)
    return environment
