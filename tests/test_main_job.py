"""The main job through the `jaxdist` command, in the quick tier: train, resume and export."""

import json
import shutil

import numpy as np

from jaxdist.__main__ import main
from jaxdist.config import load


def test_train_resume_and_export(tmp_path):
    workdir, file = tmp_path / "run", tmp_path / "model.npz"
    flags = "--config digits_mgrawa --steps 60 --checkpoint_every 30 --no-progress"
    train = ["train", *flags.split(), "--workdir", str(workdir)]
    summary = lambda: json.loads((workdir / "summary.json").read_text())
    first_line = lambda: (workdir / "metrics.jsonl").read_text().splitlines()[0]
    main(train)
    whole, first = summary(), first_line()
    assert whole["test_accuracy"] > 0.8

    shutil.rmtree(workdir / "checkpoints" / "60")
    (workdir / "summary.json").unlink()
    main(train)
    assert summary()["test_loss"] == whole["test_loss"]
    assert first_line() == first  # including its seconds, so the run did not start again

    main(["export", str(workdir), str(file)])
    kernels = np.asarray(load(workdir).train_state.params["head"]["kernel"])
    with np.load(file) as model:
        np.testing.assert_allclose(model["params/head/kernel"], kernels.mean(0), atol=1e-6)
