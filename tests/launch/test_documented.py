"""Every training command of the templates and cluster guides builds for its number of devices."""

import dataclasses
import re
import shlex
import types
from pathlib import Path

import jax
import numpy as np
import pytest
import yaml

from jaxdist import config as configs
from jaxdist.__main__ import main
from jaxdist.cli.launch import TEMPLATES
from jaxdist.config import building, places
from jaxdist.data.sources import ArraySource, image_dataset

DOCS = Path(__file__).parents[2] / "docs"


def number(pattern, text):
    (found,) = {*re.findall(pattern, text)}
    return int(found)


def examples():
    """Each example's file, devices and arguments of `jaxdist train`."""
    slurm = (TEMPLATES / "slurm.sbatch").read_text()
    gpus = number(r"SBATCH --nodes=(\d+)", slurm) * number(r"SBATCH --gres=gpu:(\d+)", slurm)
    for path in [*sorted(TEMPLATES.iterdir()), DOCS / "pods.md", DOCS / "clusters.md"]:
        text = re.sub(r"\\\n#?", "", path.read_text())
        if path.suffix == ".yaml":
            job = yaml.safe_load(text)["spec"]["replicatedJobs"][0]["template"]["spec"]
            (container,) = job["template"]["spec"]["containers"]
            (each,) = container["resources"]["limits"].values()
            words = [*container["command"][4:], *container["args"]]
            yield path.name, job["parallelism"] * each, shlex.join(words)
        for words in re.findall(r"tpu_pod.sh run .* jaxdist train (.*)", text):
            yield path.name, number(r"v5litepod-(\d+)", text), words
        for words in re.findall(r"sbatch slurm.sbatch (.*)", text):
            yield path.name, gpus, f"--workdir {words}"
        for processes, words in re.findall(r"--processes (\d+) -- +jaxdist train (.*)", text):
            yield path.name, int(processes), words


EXAMPLES = list(examples())


class Built(Exception):  # noqa: N818, no error: the command has come as far as training
    pass


def built(words, num, monkeypatch, folder):
    """The run that the command would train on `num` accelerators, with a folder as the bucket.

    The layout is checked against mock devices; the workers are then placed on those of the tests.
    """
    real, build = jax.devices(), configs.build
    devices = [types.SimpleNamespace(process_index=i // 4) for i in range(num)]
    cluster = types.SimpleNamespace(devices=lambda: devices, default_backend=lambda: "tpu")

    def with_data(config, **_):
        if config.data.factory == "tfds":  # CIFAR-10's sizes
            images = np.broadcast_to(np.arange(32, dtype=np.uint8)[:, None], (50_000, 32, 32, 3))
            source = ArraySource(images, np.arange(50_000, dtype=np.int32) % 10)
            data = config.data.made_by(lambda: image_dataset(source, source, 10, sample=8))
            config = dataclasses.replace(config, data=data)
        return build(config)

    def train(run, *_, **__):
        raise Built(run)

    (folder / "tokens").mkdir()
    for split in ("train", "val"):
        (np.arange(2**20) % 50_000).astype(np.uint16).tofile(folder / f"tokens/{split}.bin")
    monkeypatch.chdir(folder)
    monkeypatch.setattr(places, "jax", cluster)
    monkeypatch.setattr(jax, "device_count", lambda: num)
    monkeypatch.setattr(building, "places", lambda c: [real[: len(d)] for d in places.places(c)])
    monkeypatch.setattr(configs, "build", with_data)
    monkeypatch.setattr("jaxdist.cli.start", lambda _: None)
    monkeypatch.setattr("jaxdist.training.train", train)
    with pytest.raises(Built) as stopped:
        main(["train", *shlex.split(re.sub(r"gs://BUCKET|\$BUCKET", ".", words))])
    return stopped.value.args[0]


def test_every_template_and_guide_has_examples():
    expected = {"jobset.yaml": [4], "jobset_tpu.yaml": [64], "slurm.sbatch": [8]}
    expected |= {"tpu_pod.sh": [64], "pods.md": [64, 64, 8], "clusters.md": [4, 4]}
    assert [(file, num) for file, num, _ in EXAMPLES] == [
        (file, num) for file, nums in expected.items() for num in nums
    ]
    assert {path.name for path in TEMPLATES.iterdir()} <= expected.keys()


@pytest.mark.parametrize(("file", "num", "words"), EXAMPLES)
def test_an_example_builds_for_its_devices(file, num, words, monkeypatch, tmp_path):
    assert built(words, num, monkeypatch, tmp_path).workers.num % num == 0


def test_a_recipe_with_too_few_workers_does_not(monkeypatch, tmp_path, capsys):
    with pytest.raises(SystemExit):
        built("--config cifar10 --workdir a", 64, monkeypatch, tmp_path)
    assert "workers=4 on 64 devices" in capsys.readouterr().err
