"""Writes the fixtures again with the released code: `python tests/stored/regenerate.py [RELEASE]`.

It needs a git checkout with the history. Each release is unpacked with `git archive` and run in a
process of its own; what it stores goes into `tests/stored/RELEASE.tar.xz`.
"""

import importlib
import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any
from unittest import mock

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
cases = importlib.import_module("cases")  # not through `tests`, which a release has as well
sys.path.pop(0)


def main(releases: list[str]) -> None:
    """Replaces the archive of each release."""
    env = os.environ | {"JAX_PLATFORMS": "cpu", "PYTHONDONTWRITEBYTECODE": "1"}
    env["XLA_FLAGS"] = "--xla_force_host_platform_device_count=8 --xla_backend_optimization_level=0"
    for release in releases:
        with tempfile.TemporaryDirectory() as temporary:
            code, stored = Path(temporary, "code"), Path(temporary, "stored").resolve()
            code.mkdir()
            stored.mkdir()
            git = ["git", "-C", HERE.parents[1], "archive", cases.RELEASES[release]]
            source = subprocess.run(git, capture_output=True, check=True).stdout
            subprocess.run(["tar", "x", "-C", code], input=source, check=True)
            child = [sys.executable, HERE / "regenerate.py", "--inside", code, release]
            subprocess.run(child, cwd=stored, env=env, check=True)
            pack(stored, HERE / f"{release}.tar.xz")


def pack(folder: Path, archive: Path) -> None:
    """Archives the files without owners, times, local paths, or tables and plots."""
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w:xz") as tar:
        for path in sorted(folder.rglob("*")):
            if path.is_file() and path.suffix not in (".png", ".pdf", ".md"):
                content = path.read_bytes()
                if path.name == "commit_success.txt":  # Orbax notes where it saved
                    content = content.replace(f"{folder}/".encode(), b"")
                assert folder.parent.name.encode() not in content, f"{path} holds a local path"
                entry = tarfile.TarInfo(path.relative_to(folder).as_posix())
                entry.size = len(content)
                tar.addfile(entry, io.BytesIO(content))
    archive.write_bytes(packed.getvalue())


def inside(code: str, release: str) -> None:
    """Stores everything into the current folder, with the code of a release."""
    sys.path[0] = code
    # An editable install would supply the modules that the release lacks.
    sys.meta_path[:] = [f for f in sys.meta_path if "__editable__" not in str(f.__module__)]
    assert importlib.import_module("jaxdist").__version__ == release
    assert len(importlib.import_module("jax").devices()) == 8  # before a command asks for fewer
    for name, *argv in cases.COMMANDS[release].values():
        command(name, *argv)
    command("sharpness", "--workdir", str(cases.run_folder(Path(), "sweep")), *cases.SHARPNESS)
    names = [*cases.COMMANDS[release]]
    if release == "0.1.0":
        train_from_python()
        names.append("neighbour")
    else:
        store_the_other_formats()
    sums = {name: parameter_sums(cases.run_folder(Path(), name)) for name in names}
    Path("parameter_sums.json").write_text(json.dumps(sums))


def command(name: str, *argv: str) -> None:
    """Runs `python -m experiments.NAME` in this process."""
    importlib.import_module(f"experiments.{name}").main(argv)


def parameter_sums(folder: Path) -> list[float]:
    """For each leaf of the final parameters, the sum of its numbers weighted by their positions."""
    import jax
    import numpy as np
    import orbax.checkpoint as ocp

    path = folder.absolute() / f"checkpoints/{cases.STEPS}/state"
    leaves = jax.tree.leaves(ocp.StandardCheckpointer().restore(path)["params"])
    return [float(np.asarray(x, float).ravel() @ np.arange(1, x.size + 1)) for x in leaves]


def train_from_python() -> None:
    """The run of 0.1.0 that no command can describe."""
    from jaxdist import training

    config = importlib.import_module("experiments.config")
    run = config.build(
        config.from_plain(json.loads(Path("noloco/config.json").read_text())["config"])
    )
    training.train(cases.with_neighbour_copies(run), "neighbour", progress=False)


def store_the_other_formats() -> None:
    """The files that 0.1.0 did not have."""
    from jaxdist import data, distillation
    from jaxdist.training import lock, portable, tracker

    command("robustness", *cases.ROBUSTNESS)
    for file in ("model.npz", "model.safetensors"):
        command("export", "noloco", file)
        model = portable.read(file)
        portable.write(file, model._replace(about=model.about | {"run": "noloco"}), force=True)
    cases.label(Path("active_finished"), rounds=2)
    cases.label(Path("active"), rounds=1)
    distillation.write_labels("labels.npz", data.digits().test, cases.soft_labels)
    learn_and_interrupt()

    Path("locked").mkdir()
    with (
        mock.patch("platform.node", return_value="host"),
        mock.patch.object(lock, "_system", return_value=None),
        lock.Lock(Path("locked")),
    ):
        shutil.copy("locked/lock.json", "lock.json")
    with mock.patch.dict(sys.modules, wandb=mock.Mock()):
        tracker.WandbWriter(Path(), mock.Mock(wandb="project"))


def learn_and_interrupt() -> None:
    """Keeps the file of a continual run as it is after 4 of its 6 parts, and at its end."""
    module = importlib.import_module("jaxdist.continual.learn")
    write = module.write

    def keep(path: Path, now: Any, digest: str) -> None:
        write(path, now, digest)
        if now.done == 4:
            shutil.copy(path, "continual.npz")

    with mock.patch.object(module, "write", keep):
        cases.learn(Path("continual_finished.npz"))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        inside(*sys.argv[2:])
    else:
        main(sys.argv[1:] or [*cases.RELEASES])
