"""Writes a run's language model as a folder that transformers loads, or its adapter for peft."""

import contextlib
import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import jax
import numpy as np

from jaxdist import hub, pretrained, storage
from jaxdist.config.config import Config
from jaxdist.config.language_models import FACTORIES
from jaxdist.data import Dataset
from jaxdist.data.tokenizer import Tokenizer
from jaxdist.pretrained import adapter
from jaxdist.tasks.lora import A, B, factors
from jaxdist.tasks.split import named
from jaxdist.training import Loaded
from jaxdist.training.hf_files import CONFIG, TOKENIZER, of_tokenizer
from jaxdist.training.portable import HUB
from jaxdist.training.pretrained_start import PretrainedStart

_MODEL_FILES = re.compile(
    r"model(-\d+-of-\d+)?\.safetensors(\.index\.json)?|tokenizer\.model|merges\.txt|vocab\.txt"
    r"|(generation_config|tokenizer(_config)?|special_tokens_map|added_tokens|vocab)\.json"
    r"|chat_template\.jinja|adapter_model\.safetensors"
)
"""The files of an earlier model that would be mistaken for the new one's."""


def check(config: Config, out: str | Path, *, force: bool = False, format: str = "hf") -> None:
    """Checks that a run of this configuration can be exported to a folder as "hf" or "peft".

    Raises:
        ValueError: if its model has no such format, or the folder is taken.
    """
    if format == "peft" and config.lora.rank is None:
        raise ValueError(
            "--format peft writes LoRA adapters, but this run was trained without --lora.rank: "
            "use --format hf for a language model's weights"
        )
    if config.model.factory not in FACTORIES:
        raise ValueError(
            f"--format {format} writes the models {', '.join(FACTORIES)}, but this run's is "
            f"{config.model.factory}: export it to a .safetensors or .npz file instead"
        )
    folder = storage.path("out", out)
    if storage.is_file(folder):
        raise ValueError(f"{str(folder)!r} is a file, but --format {format} writes a folder")
    if not storage.files(folder):
        return
    if storage.is_file(folder / CONFIG) and b'"model_type"' not in storage.read(folder / CONFIG):
        raise ValueError(f"{str(folder)!r} has a {CONFIG} that is not a model's: use a new folder")
    if format == "peft" and storage.is_file(folder / CONFIG):
        raise ValueError(f"{str(folder)!r} holds a whole model: use a new folder for the adapter")
    if not force:
        raise ValueError(
            f"{str(folder)!r} is not empty: use a new folder, or --force to replace its model"
        )


def with_tokenizer(
    files: Mapping[str, bytes], address: str, config: Config, dataset: Dataset
) -> dict[str, bytes]:
    """The files of a run that has no tokenizer, and those of the one that made its token ids.

    Raises:
        ValueError: if the run has a tokenizer, or this one has ids that the model lacks.
    """
    if TOKENIZER in files:
        raise ValueError("the run has its own tokenizer: leave out --tokenizer")
    tokenizer = Tokenizer(address)
    vocabulary = config.model.options().get("vocabulary") or dataset.num_classes
    if tokenizer.size > vocabulary:
        raise ValueError(
            f"--tokenizer {address} has {tokenizer.size:,} ids, but the model only {vocabulary:,}: "
            f"name the tokenizer that the run's data was made with"
        )
    return {**files, **of_tokenizer(tokenizer)}


def write(
    out: str | Path, config: Config, dataset: Dataset, params: Any, files: Mapping[str, bytes]
) -> None:
    """Writes the model, after `check`.

    A new local folder appears atomically. Elsewhere `config.json` is removed first and written
    last, so that an interrupted export is never loaded; files that are no part of a model stay.

    Args:
        out: a local folder or a `gs://` address.
        config: the run's resolved configuration.
        dataset: the run's data set, of which only the shapes are used.
        params: the model's parameters.
        files: the tokenizer's files and the `config.json` that the run started from, by name.

    Raises:
        ValueError: if the model has options that transformers lacks.
        OSError: if a file cannot be written.
    """
    like = json.loads(files[CONFIG]) if CONFIG in files else None
    model, sizes = config.model, (dataset.num_classes, dataset.input_shape[0])
    with _staged(storage.path("out", out)) as folder:
        pretrained.save(folder, model.factory, model.options(), *sizes, params, like=like)
        for name in files.keys() - {CONFIG}:
            (folder / name).write_bytes(files[name])


def write_adapter(
    out: str | Path, config: Config, loaded: Loaded, which: str, files: Mapping[str, bytes]
) -> dict[str, np.ndarray]:
    """Writes a run's LoRA adapter and tokenizer as `write` does, and returns the tensors.

    The base's weights are needed only for a layer of which a part was trained in full.

    Raises:
        ValueError: if transformers or peft has no equivalent.
        OSError: if a file cannot be written.
    """
    model, dataset = config.model, loaded.run.dataset
    shapes, _ = jax.eval_shape(loaded.task.init, jax.random.key(0))
    sizes = len(shapes["embed"]["embedding"]), dataset.input_shape[0]
    like = json.loads(files[CONFIG]) if CONFIG in files else None
    settings = pretrained.configuration(model.factory, model.options(), *sizes, like=like)
    trained = named(loaded.trained(which).params)
    pairs = factors(trained | (loaded.frozen_saved if config.lora.freeze_a else {}))
    full = {path: x for path, x in trained.items() if not path.endswith((A, B))}
    merged = lambda: loaded.portable(which).point.params
    name, revision = adapted_model(config, loaded)
    about: dict[str, Any] = {"alpha": config.lora.alpha or config.lora.rank, "revision": revision}
    with _staged(storage.path("out", out)) as folder:
        tensors = adapter.save(folder, settings, shapes, pairs, full, merged, base=name, **about)
        for file in files.keys() - {CONFIG}:
            (folder / file).write_bytes(files[file])
    return tensors


def adapted_model(config: Config, loaded: Loaded) -> tuple[str | None, str | None]:
    """The name and revision by which transformers loads a run's base; None if there is none."""
    about = loaded.base or {}
    if config.start_prefix or not isinstance(loaded.run.start, PretrainedStart):
        return None, None
    address = str(about.get("from", config.start))
    if hub.is_address(address):
        address = address.removeprefix(HUB).partition("@")[0]
    return address, about.get("revision")


@contextlib.contextmanager
def _staged(out: storage.Location) -> Iterator[Path]:
    """Yields an empty local folder, whose files are moved to `out` if the context succeeds."""
    target = None if storage.is_remote(out) else Path(os.path.realpath(out))
    beside = None if target is None else target if target.is_dir() else target.parent
    if beside is not None:
        beside.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".jaxdist_", dir=beside) as scratch:
        folder = Path(scratch) / "model"  # unlike `scratch`, it has the usual permissions
        folder.mkdir()
        yield folder
        if target is not None and not target.exists():
            for file in folder.iterdir():
                with file.open("rb+") as written:
                    os.fsync(written.fileno())
            folder.rename(target)
        else:
            _replace(out, folder)


def _replace(out: storage.Location, new: Path) -> None:
    for name in [CONFIG, adapter.CONFIG, *filter(_MODEL_FILES.fullmatch, storage.files(out))]:
        storage.remove(out / name)
    for file in sorted(new.iterdir(), key=lambda file: file.name in (CONFIG, adapter.CONFIG)):
        with storage.writing(out / file.name) as temporary:
            shutil.move(file, temporary)
