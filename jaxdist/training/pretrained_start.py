"""The start of a run from a language model in the Hugging Face format."""

import contextlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from jaxdist import data, hub, pretrained, storage
from jaxdist.training.hf_files import CONFIG, TOKENIZER
from jaxdist.training.start import ADDRESS, Start

_GENERATION = "generation_config.json"


class PretrainedStart(Start):
    """A `Start` that reads a model of `jaxdist.pretrained`, one leaf at a time.

    An encoder's task head is initialised as usual if the checkpoint has none.

    Args:
        address: "hf://OWNER/NAME[@REVISION]", or a folder.
        prefixes: as for `Start`.
    """

    def __init__(self, address: str, prefixes: tuple[str, ...] = ()):
        super().__init__(None, prefixes)
        self._address = address

    def files(self) -> dict[str, Path]:
        """The model's configuration and, if it has one, its tokenizer."""
        source = pretrained.open(self._address)
        found = {CONFIG: source.file(CONFIG)}
        with contextlib.suppress(ValueError):  # a mirror may report an absent file as unreachable
            found[_GENERATION] = source.file(_GENERATION)
        files = {name: file for name, file in found.items() if file is not None}
        return files | (data.tokenizer_files(self._address) if source.file(TOKENIZER) else {})

    def _source(self, model: tuple[Any, Any]) -> tuple[Mapping[str, np.ndarray], dict[str, str]]:
        source, on_hub = pretrained.open(self._address), hub.is_address(self._address)
        about = {"from": self._address if on_hub else str(storage.absolute(self._address))}
        if source.revision is not None:
            about["revision"] = source.revision
        return source.weights(model[0]), about | {ADDRESS: about["from"]}

    def _may_lack(self, name: str) -> bool:
        return True  # `Source.weights` has refused anything missing but a new head
