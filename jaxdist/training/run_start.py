"""The start of a language model's run from an earlier run, whose tokenizer it inherits."""

from collections.abc import Callable
from pathlib import Path

from jaxdist import storage
from jaxdist.training import hf_files
from jaxdist.training.portable import Portable
from jaxdist.training.start import Start


class RunStart(Start):
    """A `Start` that also hands on the files in `hf_files` of the run that it reads.

    Args:
        workdir: the earlier run's folder.
        read: as for `Start`.
        prefixes: as for `Start`.
    """

    def __init__(self, workdir: str, read: Callable[[], Portable], prefixes: tuple[str, ...] = ()):
        super().__init__(read, prefixes)
        self._folder = storage.located(workdir) / hf_files.FOLDER

    def files(self) -> dict[str, Path]:
        """The earlier run's tokenizer and, if it was fine-tuned too, its model's config.json."""
        return {name: storage.cached(self._folder / name) for name in storage.files(self._folder)}
