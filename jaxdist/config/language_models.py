"""What a pretrained language model and a tokenizer decide in a run's configuration."""

import dataclasses
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal, NamedTuple

from jaxdist import hub, pretrained, storage
from jaxdist.config.components import Component, component, read_plain
from jaxdist.config.config import Config
from jaxdist.data import Dataset
from jaxdist.data.tokenizer import Tokenizer
from jaxdist.training import hf_files, record

FACTORIES = ("transformer", "llama", "bert")
"""The models that have a Hugging Face format."""

PLACEHOLDER = "pretrained"

Kind = Literal["pretrained", "run"]

_OWN = ("scan", "remat", "dropout", "end_token", "head")
"""The options of a model that the user chooses, whatever its architecture."""

log = logging.getLogger(__name__)


class _Origin(NamedTuple):
    """What a run takes from the model that it starts from."""

    model: Component
    vocabulary: int | None
    end_token: int | None
    tokenizer: str | None
    is_run: bool = False


def resolved(config: Config, workdir: str | Path | None = None) -> Config:
    """The configuration with the architecture, tokenizer and vocabulary of its start.

    It is `config` itself unless `start` is a language model. No weights are read.

    Args:
        config: the configuration.
        workdir: the run's folder. If the run has a checkpoint there, the start is not consulted.

    Raises:
        ValueError: if the model is "pretrained" and the start is no language model, if its
            architecture is unsupported, or if the data or the task does not suit it.
    """
    return resolve(config, workdir)[0]


def resolve(config: Config, workdir: str | Path | None) -> tuple[Config, Kind | None]:
    """`resolved`, and the kind of language model that the start is, if it is one."""
    origin = None
    if config.start is not None and config.model.factory in (PLACEHOLDER, *FACTORIES):
        origin = _origin(config, config.start, workdir)
    if origin is None:
        if config.model.factory == PLACEHOLDER:
            raise ValueError(_needs_start(config.start))
        return config, None
    if workdir is not None and config.data.options().get("path") == "":  # preflight needs none
        raise ValueError("--data.path needs the text to train on: text, JSON Lines or Parquet")
    changes: dict[str, Any] = {}
    if "vocabulary" in config.data.options() and origin.vocabulary is not None:
        changes["vocabulary"] = origin.vocabulary
    if config.data.factory == "tokenized" and origin.tokenizer is not None:
        changes["tokenizer"] = config.data.options()["tokenizer"] or origin.tokenizer
    data = dataclasses.replace(config.data, **changes)
    config = dataclasses.replace(config, model=_model(config, origin), data=data)
    return config, "run" if origin.is_run else "pretrained"


def _needs_start(start: str | None) -> str:
    example = (
        "a model on the Hugging Face hub, such as hf://HuggingFaceTB/SmolLM2-135M, its folder, or "
        "the folder of a run that trained a language model (not an exported adapter)"
    )
    if start is None:
        return f"this configuration fine-tunes a pretrained language model: --start needs {example}"
    return f"start={start!r} is not a language model with a config.json: expected {example}"


def _origin(config: Config, start: str, workdir: str | Path | None) -> _Origin | None:
    saved = None if workdir is None else record.trained_config(workdir)
    if workdir is not None and saved is not None and saved.get("start") == start:
        return _saved_origin(config, start, storage.located(workdir), saved)
    if not pretrained.is_language_model(start):
        return _run_origin(config, start) if config.model.factory == PLACEHOLDER else None
    source = pretrained.open(start)
    factory, options, vocabulary, longest = source.architecture()
    _check_length(config, longest)
    if (tokenizer := start if source.file(hf_files.TOKENIZER) else None) is not None:
        _check_tokenizer(config, tokenizer)
    end = source.config.get("eos_token_id")
    end = next(iter(end), None) if isinstance(end, list) else end
    known = isinstance(end, int) and 0 <= end < vocabulary
    model = component("model", factory, **options)
    return _Origin(model, vocabulary, end if known else None, tokenizer)


def _saved_origin(
    config: Config, start: str, workdir: Path, saved: Mapping[str, Any]
) -> _Origin | None:
    """The origin as a run that is resumed has recorded it."""
    is_run = "which" in (record.read_json(workdir / record.CONFIG).get("start") or {})
    if config.model.factory != PLACEHOLDER and (
        is_run or not hf_files.has(workdir, hf_files.CONFIG)
    ):
        return None
    model, data = saved["model"], saved["data"]
    inherited = _tokenizer_of_run(start) if is_run else start
    tokenizer = inherited if data.get("tokenizer") == inherited else None
    of_tokens = data.get("vocabulary"), model.get("end_token"), tokenizer
    return _Origin(read_plain("model", model), *of_tokens, is_run)


def _run_origin(config: Config, start: str) -> _Origin | None:
    """The origin of a start that is the folder of a language model's run; None for others."""
    saved = None if hub.is_address(start) else record.trained_config(start)
    if saved is None or saved.get("model", {}).get("factory") not in FACTORIES:
        return None
    if (recorded := record.recorded_data(start)) is None:
        raise ValueError(
            f"the run {start} was saved before jaxdist 0.3.0 and has not recorded its vocabulary: "
            f"write its model with `jaxdist export RUN OUT --format hf`, and start from OUT"
        )
    if config.lora.rank is not None and "lora" in saved:
        log.warning(
            "the new adapters build on the weights of the run %s, so they will not fit the model "
            "that it started from. To train that run's own adapters further, repeat its command "
            "with more --steps",
            start,
        )
    model = read_plain("model", saved["model"])
    options = model.options()
    changes: dict[str, Any] = {}
    if options.get("positions", "rotary" if model.factory == "llama" else "learned") == "learned":
        changes["max_length"] = options["max_length"] or recorded["fields"]["input_shape"][0]
    if longest := (options | changes)["max_length"]:
        _check_length(config, longest)
    tokenizer = _tokenizer_of_run(start) if hf_files.has(start, hf_files.TOKENIZER) else None
    if tokenizer is not None:
        _check_tokenizer(config, tokenizer)
    elif saved["data"]["factory"] == "text" and config.data.factory == "tokenized":
        raise ValueError(
            f"the run {start} was trained on bytes, without a tokenizer: use "
            f"--with \"data=text(path='FILE')\""
        )
    vocabulary = options.get("vocabulary") or recorded["fields"]["num_classes"]
    model = dataclasses.replace(model, **changes)
    return _Origin(model, vocabulary, options.get("end_token"), tokenizer, is_run=True)


def _tokenizer_of_run(start: str) -> str:
    return f"{start.rstrip('/')}/{hf_files.FOLDER}"


def _check_length(config: Config, longest: int) -> None:
    length = config.data.options().get("length")
    if isinstance(length, int) and length > longest:
        raise ValueError(
            f"data.length={length} is beyond the {longest:,} positions of {config.start}: use "
            f"--data.length {longest} or less"
        )


def _check_tokenizer(config: Config, start: str) -> None:
    """Checks that the data's ids mean what they meant to the pretrained model."""
    if config.data.factory == "text":
        raise ValueError(
            f"the data 'text' reads bytes, but {start} has a tokenizer: use --config finetune_lm, "
            f"or --with \"data=tokenized(path='FILE')\""
        )
    options = config.data.options()
    if config.data.factory != "tokenized" or options["tokenizer"] in (None, "", start):
        return
    own, given = (Tokenizer(at, options["eos_token"]) for at in (start, options["tokenizer"]))
    if reason := own.difference(given):
        raise ValueError(
            f"data.tokenizer={given.address!r} does not match the tokenizer of {start} ({reason}): "
            f"leave out --data.tokenizer to use the model's own"
        )


def _model(config: Config, origin: _Origin) -> Component:
    """The origin's architecture with the user's own options."""
    given, architecture = config.model, origin.model
    takes = architecture.options().keys()
    own = {name: value for name, value in given.options().items() if name in _OWN}
    if origin.is_run:
        del own["scan"]  # the parameters of a run are stacked or not, once and for all
    if "end_token" in takes and own.get("end_token") is None:
        own["end_token"] = None if config.data.factory == "tokenized" else origin.end_token
    if architecture.factory == "bert":
        if config.task.factory == "language_model":
            raise ValueError(
                f"start={config.start!r} is an encoder, which sees the tokens that the task "
                f"'language_model' predicts: start from a decoder, or use "
                f"--with task=classification"
            )
        own.setdefault("head", architecture.options()["head"] if origin.is_run else "sequence")
    model = dataclasses.replace(architecture, **{n: x for n, x in own.items() if n in takes})
    changed = [
        f"{field.name}={getattr(given, field.name)!r}"
        for field in dataclasses.fields(given)
        if getattr(given, field.name) not in (field.default, model.options().get(field.name))
    ]
    if changed:
        log.warning("the architecture of %s replaces model.%s", config.start, ", ".join(changed))
    return model


def with_kept_tokenizer(config: Config, workdir: str | Path | None) -> Config:
    """The configuration with the copy of its tokenizer, if its run has a checkpoint and a copy."""
    if workdir is None or config.data.factory != "tokenized":
        return config
    saved = (record.trained_config(workdir) or {}).get("data", {}).get("tokenizer")
    same = saved and saved == config.data.options()["tokenizer"]
    if not (same and hf_files.has(workdir, hf_files.TOKENIZER)):
        return config
    changes: dict[str, Any] = {"tokenizer": str(storage.located(workdir) / hf_files.FOLDER)}
    return dataclasses.replace(config, data=dataclasses.replace(config.data, **changes))


def with_document_masks(config: Config, dataset: Dataset) -> Config:
    """The configuration whose model knows the data's end token, unless these masks are off."""
    options = config.model.options() if config.model.factory in FACTORIES else {}
    if "end_token" not in options:
        return config
    chosen = dataset.end_token if options["end_token"] is None else options["end_token"]
    changes: dict[str, Any] = {"end_token": chosen if config.document_masks else None}
    return dataclasses.replace(config, model=dataclasses.replace(config.model, **changes))


def check_given(config: Config, described: Mapping[str, Any], written: Mapping[str, str]) -> None:
    """Checks that the start has not replaced a value that the user gave.

    Args:
        config: the configuration with the user's changes, before it is resolved.
        described: the description of the run that was built from it.
        written: for each changed value, such as "model.depth", how the user wrote it.

    Raises:
        ValueError: for the first such value.
    """
    if config.start is None:
        return
    for name, word in sorted(written.items()):
        slot, _, option = name.partition(".")
        if slot != "model" and name != "data.vocabulary":
            continue
        given, used = getattr(config, slot).plain()[option or "factory"], described[slot]
        if given not in (None, PLACEHOLDER, used.get(option or "factory")):
            has = f"{slot}={used['factory']}"
            has = f"{name}={used[option]!r}" if option in used else has
            raise ValueError(
                f"{word} ({given!r}) contradicts the start {config.start}, which has {has}: leave "
                f"it out, since the model's config.json sets the architecture"
            )
