"""The copies that a run keeps of its tokenizer and of its pretrained model's configuration.

With them a run resumes, loads and exports without the hub or the folder that it started from.
"""

import json
from pathlib import Path

from jaxdist import storage
from jaxdist.data.token_corpus import is_corpus, open_corpus
from jaxdist.data.tokenizer import Tokenizer
from jaxdist.training.run import Run

FOLDER = "hf_files"
"""The folder of the copies, in the run's working directory."""

CONFIG, TOKENIZER, TOKENIZER_CONFIG = "config.json", "tokenizer.json", "tokenizer_config.json"


def keep(workdir: Path, run: Run) -> None:
    """Copies the files of a run's start and of its data's tokenizer, in place of earlier copies."""
    files = {} if run.start is None else run.start.files()
    contents = {name: file.read_bytes() for name, file in files.items()}
    data = run.description.get("data")
    if isinstance(data, dict) and data.get("factory") == "tokenized":
        if data["tokenizer"]:
            contents |= of_tokenizer(Tokenizer(data["tokenizer"], data["eos_token"]))
        elif is_corpus(corpus := storage.located(data["path"])):
            end = data["eos_token"] or open_corpus(corpus).eos_token
            contents |= of_tokenizer(Tokenizer(data["path"], end))
    for name in set(storage.files(workdir / FOLDER)) - contents.keys():
        storage.remove(workdir / FOLDER / name)
    for name, content in contents.items():
        storage.write(workdir / FOLDER / name, content)


def of_tokenizer(tokenizer: Tokenizer) -> dict[str, bytes]:
    """The contents of a tokenizer's files, with a `tokenizer_config.json` that has its end token.

    Without that file, transformers would choose the tokenizer's class by the model's architecture.
    """
    contents = {name: file.read_bytes() for name, file in tokenizer.files.items()}
    generic = b'{"tokenizer_class": "PreTrainedTokenizerFast"}'
    settings = json.loads(contents.get(TOKENIZER_CONFIG, generic))
    end = settings.get("eos_token")
    if (end.get("content") if isinstance(end, dict) else end) != tokenizer.eos_token:
        settings["eos_token"] = tokenizer.eos_token
        contents[TOKENIZER_CONFIG] = json.dumps(settings, indent=2).encode()
    return contents


def has(workdir: str | Path, name: str) -> bool:
    """Whether a run keeps a file of this name."""
    return storage.is_file(storage.located(workdir) / FOLDER / name)


def kept(workdir: str | Path) -> dict[str, bytes]:
    """The contents of the files that a run keeps, by name."""
    folder = storage.located(workdir) / FOLDER
    return {name: storage.read(folder / name) for name in storage.files(folder)}
