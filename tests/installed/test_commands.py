"""The main job from the installed wheel, in an empty folder, with XLA's optimisation on."""

import json
import os
import shutil
import zipfile

import numpy as np
import pytest

import jaxdist
from tests.pairwise import FULL

pytestmark = pytest.mark.slow


def cached(folder):
    """JAX's own settings for a compilation cache: a resumed run compiles nothing again."""
    return {
        "JAX_COMPILATION_CACHE_DIR": str(folder / "compiled"),
        "JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS": "0",
    }


def read(path):
    return json.loads(path.read_text())


def test_the_wheel_has_the_package_and_its_templates_only(wheel):
    names = zipfile.ZipFile(wheel).namelist()
    tops = {name.partition("/")[0] for name in names}
    assert tops == {"jaxdist", f"jaxdist-{jaxdist.__version__}.dist-info"}
    assert {"jaxdist/cli/templates/slurm.sbatch", "jaxdist/recipes/digits.py"} <= {*names}


def test_the_environment_sees_the_wheel_and_not_the_checkout(installed, wheel, tmp_path):
    code = (
        "import importlib.util, jaxdist.names as names; "
        "print(names.__file__, importlib.util.find_spec('experiments'), names.install('tpu'))"
    )
    file, experiments, advice = installed.run("python", "-c", code, cwd=tmp_path).split(maxsplit=2)
    assert file.startswith(str(installed.folder))
    assert experiments == "None"
    assert advice.strip() == f"pip install 'jaxdist[tpu] @ {wheel.as_uri()}'"


def test_train_resume_report_and_export(installed, tmp_path):
    run = lambda line: installed.run("jaxdist", *line.split(), cwd=tmp_path, **cached(tmp_path))
    train = "train --config digits_mgrawa --steps 100 --checkpoint_every 50 --workdir r"
    run(f"{train} --profile")
    assert list((tmp_path / "r/profile").rglob("process_0.trace.json.gz"))
    whole = read(tmp_path / "r/summary.json")
    assert whole["test_accuracy"] > 0.9
    assert whole["bytes_sent_per_worker"] > 0
    assert list((tmp_path / "r/plots").glob("*.png"))

    shutil.rmtree(tmp_path / "r/checkpoints/100")
    (tmp_path / "r/summary.json").unlink()
    first = (tmp_path / "r/metrics.jsonl").read_text().splitlines()[0]
    run(train)
    assert read(tmp_path / "r/summary.json")["test_loss"] == whole["test_loss"]
    assert (tmp_path / "r/metrics.jsonl").read_text().startswith(first)  # with its seconds

    run("report --workdir r")
    assert "mgrawa" in (tmp_path / "r/report.html").read_text()
    run("export r model.npz")
    with np.load(tmp_path / "model.npz") as model:
        size = sum(model[name].size for name in model if name.startswith("params/"))
    assert size == 65 * 128 + 129 * 128 + 129 * 10


def test_a_sweep_in_two_processes(installed, tmp_path):
    sweep = "jaxdist sweep --configs digits --rule local_sgd --seeds 0 1 --workers 2 --steps 16"
    sweep += " --model.widths 16"  # fewer leaves to compile
    launch = f"launch --processes 2 -- {sweep} --workdir s"
    # By default only the run above pays for XLA's optimisation.
    quick = {} if FULL else {"XLA_FLAGS": os.environ["XLA_FLAGS"]}
    installed.run("jaxdist", *launch.split(), cwd=tmp_path, **quick)
    for seed in (0, 1):
        (folder,) = tmp_path.glob(f"s/digits*/seed_{seed}")
        assert read(folder / "config.json")["devices"]["processes"] == 2
        assert read(folder / "summary.json")["rule"] == "local_sgd"
    assert (tmp_path / "s/comparison.png").exists()
