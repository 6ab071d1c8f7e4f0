"""Text samples from a run or a pretrained model: `jaxdist.sample`."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from jaxdist import checks, hub, pretrained, storage
from jaxdist.config import build, opening, read_run
from jaxdist.data.tokenizer import Tokenizer
from jaxdist.models import Model, decoding
from jaxdist.training import hf_files, record

__all__ = ["sample"]

NEW_TOKENS = 100
"""The default of `max_new_tokens`, for a model with enough positions."""

Text = TypeVar("Text", str, list[str])

_DECODERS = ("transformer", "llama")
_SETTINGS = ("generation_config.json", hf_files.CONFIG)


class _Codec(NamedTuple):
    """How a model's ids and text correspond."""

    encode: Callable[[str], list[int]]
    decode: Callable[[Sequence[int]], str]
    size: int
    end_tokens: frozenset[int]


class _LanguageModel(NamedTuple):
    """A decoder whose weights are read only by `load`, after the prompts have been checked."""

    load: Callable[[], tuple[Model, Any]]
    codec: _Codec
    vocabulary: int
    max_length: int


def sample(
    source: str | Path,
    prompt: Text,
    *,
    max_new_tokens: int | None = None,
    temperature: float = 0.0,
    top_p: float | None = None,
    seed: int | None = None,
    which: str | int | None = None,
    step: int | None = None,
    base: str | None = None,
    tokenizer: str | None = None,
) -> Text:
    """The text with which a language model continues a prompt, up to its end token.

    The model runs in float32 on one device, with a key-value cache. Each call reads the weights
    and compiles one program, so give several prompts as a list.

    Args:
        source: a run's folder, "hf://OWNER/NAME[@REVISION]", or a folder in the format of
            transformers. Folders may be in a bucket.
        prompt: the text to continue, or a list of texts. No chat template is applied.
        max_new_tokens: the most tokens to generate. None is 100, or as many as fit into the
            model's positions after the longest prompt.
        temperature: divides the logits before sampling. 0 always takes the likeliest token.
        top_p: sample only among the likeliest tokens that together have this probability.
        seed: decides the random choices; None is 0. Equal prompts in a list get different samples.
        which: a run's model: "mean" (the default), "center", or a worker's number.
        step: a run's checkpoint; None is the latest.
        base: another copy of the pretrained model that holds a run's frozen weights.
        tokenizer: the tokenizer of a model that has none, such as a run on token files:
            "hf://OWNER/NAME", a `tokenizer.json` or its folder.

    Returns:
        The continuation without the prompt, or a list of them. Control characters are not escaped.

    Raises:
        ValueError: if the source is no causal language model or has no tokenizer, a prompt is
            empty or too long, or an option is out of range or would have no effect.
    """
    prompts: list[Any] = [*prompt] if isinstance(prompt, list | tuple) else [prompt]
    if not prompts or not all(isinstance(text, str) for text in prompts):
        raise ValueError(f"prompt={prompt!r:.60} must be a text or a list of texts")
    if not all(prompts):
        raise ValueError("the prompt is empty: give the text to continue")
    _check_options(max_new_tokens, temperature, top_p, seed)
    if pretrained.is_language_model(source):
        for name, value in {"which": which, "step": step, "base": base}.items():
            if value is not None:
                raise ValueError(f"{name}={value!r} applies only to a run, and {source} is not one")
        found = _pretrained(source, tokenizer)
    else:
        found = _trained(source, "mean" if which is None else which, step, base, tokenizer)
    encoded = [found.codec.encode(text) for text in prompts]
    count = _new_tokens(found, encoded, max_new_tokens)
    generated = decoding.generate(
        *found.load(),
        encoded,
        count,
        vocabulary=min(found.vocabulary, found.codec.size),
        end_tokens=found.codec.end_tokens,
        temperature=temperature,
        top_p=top_p or 1.0,
        seed=seed or 0,
    )
    texts = [_continuation(found.codec, *ids) for ids in zip(encoded, generated, strict=True)]
    if isinstance(prompt, str):
        return texts[0]
    return texts


def _check_options(
    max_new_tokens: int | None, temperature: float, top_p: float | None, seed: int | None
) -> None:
    checks.check_least("temperature", temperature)
    if max_new_tokens is not None:
        checks.check_integer("max_new_tokens", max_new_tokens, 1)
    if top_p is not None:
        checks.check_fraction("top_p", top_p)
    if seed is not None:
        checks.check_integer("seed", seed, 0)
    for name, value in {"top_p": top_p, "seed": seed}.items():
        if value is not None and not temperature:
            raise ValueError(
                f"{name}={value} has no effect on greedy decoding: set a temperature above 0"
            )


def _new_tokens(model: _LanguageModel, prompts: list[list[int]], asked: int | None) -> int:
    """The number of tokens to generate, after checking that the model can take the prompts."""
    if not all(prompts):
        raise ValueError("the prompt has no tokens: give the text to continue")
    if (top := max(map(max, prompts))) >= model.vocabulary:
        raise ValueError(f"the prompt has the id {top}, but the model only {model.vocabulary} ids")
    longest = max(map(len, prompts))
    room = model.max_length - longest
    sizes = f"the prompt has {longest:,} tokens and the model {model.max_length:,} positions"
    if room < 1:
        raise ValueError(f"{sizes}: shorten the prompt to leave room for new tokens")
    if asked is not None and asked > room:
        raise ValueError(f"max_new_tokens={asked} must be at most {room}, because {sizes}")
    return asked or min(NEW_TOKENS, room)


def _continuation(codec: _Codec, prompt: list[int], new: list[int]) -> str:
    """Decodes the new ids after their prompt, since some tokenizers drop a leading space."""
    whole, before = codec.decode(prompt + new), codec.decode(prompt)
    return whole[len(before) :] if whole.startswith(before) else codec.decode(new)


def _pretrained(address: str | Path, tokenizer: str | None) -> _LanguageModel:
    source = pretrained.open(address)
    factory, _, vocabulary, longest = source.architecture()
    _check_decoder(address, factory)
    own = str(address) if source.file(hf_files.TOKENIZER) else None
    codec = _tokenized(address, own, tokenizer, vocabulary, _end_tokens(source.file))
    load = lambda: source.load(scan=True)  # so that only one block is compiled
    return _LanguageModel(load, codec, vocabulary, longest)


def _trained(
    workdir: str | Path, which: str | int, step: int | None, base: str | None, tokenizer: str | None
) -> _LanguageModel:
    folder = None if hub.is_address(workdir) else storage.path("source", workdir)
    if folder is None or not storage.is_file(folder / record.CONFIG):
        raise ValueError(
            f"{workdir} is neither a run nor a language model: expected a run's folder, "
            f"hf://OWNER/NAME, or a folder with the config.json of transformers. For an adapter, "
            f"give the run that it came from"
        )
    config = read_run(folder / record.CONFIG)
    _check_decoder(workdir, config.model.factory)
    loaded = opening.open_models(folder, step, build, base=base)
    dataset, kept = loaded.run.dataset, folder / hf_files.FOLDER
    if config.data.factory == "text":
        if tokenizer is not None:
            raise ValueError(f"{workdir} was trained on bytes, so it takes no tokenizer")
        codec = _BYTES
    else:
        own = str(kept) if hf_files.has(folder, hf_files.TOKENIZER) else None
        ends = _end_tokens(lambda name: hub.file(kept, name))
        special = config.data.options().get("special_tokens") != "text"
        codec = _tokenized(workdir, own, tokenizer, dataset.num_classes, ends, special)
    if (end := config.model.options()["end_token"]) is not None:
        codec = codec._replace(end_tokens=codec.end_tokens | {end})
    model = config.model(dataset.input_shape, dataset.num_classes)
    longest = config.model.options()["max_length"] or dataset.input_shape[0]
    load = lambda: (model, loaded.point(which).params)
    return _LanguageModel(load, codec, dataset.num_classes, longest)


def _check_decoder(source: str | Path, factory: str) -> None:
    if factory not in _DECODERS:
        raise ValueError(
            f"{source} has the model {factory!r}, but sampling needs a causal language model: "
            f"{' or '.join(map(repr, _DECODERS))}"
        )


_BYTES = _Codec(
    lambda text: [*text.encode(errors="surrogateescape")],
    lambda ids: bytes(ids).decode(errors="replace"),
    256,
    frozenset(),
)


def _tokenized(
    source: str | Path,
    own: str | None,
    given: str | None,
    vocabulary: int,
    end_tokens: frozenset[int],
    special: bool = True,
) -> _Codec:
    """The codec of the model's own tokenizer, or of the given one if it has none."""
    if own is not None and given is not None:
        raise ValueError(f"{source} has its own tokenizer: leave out tokenizer={given!r}")
    if (address := own or given) is None:
        raise ValueError(
            f"{source} has no tokenizer: give the one that made its token ids (--tokenizer) as "
            f"hf://OWNER/NAME, a tokenizer.json or its folder"
        )
    tokenizer = Tokenizer(address)
    if given is not None and tokenizer.size > vocabulary:
        raise ValueError(
            f"tokenizer={given!r} has {tokenizer.size:,} ids, but the model only {vocabulary:,}: "
            f"give the tokenizer that the model was trained with"
        )
    encode = lambda text: tokenizer.encode_prompt(text, special)
    return _Codec(encode, tokenizer.decode, tokenizer.size, end_tokens | {tokenizer.end})


def _end_tokens(file: Callable[[str], Path | None]) -> frozenset[int]:
    """The ids at which transformers stops; a chat model may have several."""
    for name in _SETTINGS:
        path = file(name)
        try:
            ends = None if path is None else json.loads(path.read_bytes()).get("eos_token_id")
            if ends is not None:
                return frozenset(map(int, ends if isinstance(ends, list) else [ends]))
        except (ValueError, TypeError, AttributeError):
            raise ValueError(f"{path} must be a JSON object whose eos_token_id holds ids") from None
    return frozenset()
