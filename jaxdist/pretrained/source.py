"""A pretrained model on the Hugging Face hub or in a folder."""

import contextlib
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jax

from jaxdist import hub
from jaxdist.models import MODELS, Model
from jaxdist.pretrained import configs, container, mapping
from jaxdist.pretrained.configs import Architecture
from jaxdist.pretrained.weights import Weights, listed

CONFIG = "config.json"

log = logging.getLogger(__name__)


class Source:
    """A pretrained model, of which only config.json has been read; made by `open`.

    Attributes:
        address: where it is, as given.
        revision: its commit on the hub, from which all its files are read; None for a folder.
        config: the content of its config.json.
    """

    def __init__(self, address: str | Path):
        self.address = str(address)
        path = hub.file(address, CONFIG)
        if path is None:
            raise ValueError(f"{address}: it has no {CONFIG}, so it is not a pretrained model")
        self.revision = path.parent.name if hub.is_address(address) else None
        self._pinned = self.address
        if self.revision is not None:
            self._pinned = f"{self.address.partition('@')[0]}@{self.revision}"
        with self._named():
            self.config = container.read_json(path)
            try:
                self._architecture = configs.read(self.config)
            except (TypeError, AttributeError) as error:
                raise ValueError(f"{CONFIG} has a value of the wrong type ({error})") from None

    def architecture(self) -> Architecture:
        """(factory, options, vocabulary, max_length): the model in our terms."""
        return self._architecture._replace(options=dict(self._architecture.options))

    def file(self, name: str) -> Path | None:
        """A local copy of one of its files; None if it has no such file."""
        return hub.file(self._pinned, name)

    def weights(self, shapes: Any) -> Weights:
        """Its weights as a mapping from names "params/..." to NumPy arrays, read on lookup.

        The mapping leaves out an encoder's head that the checkpoint lacks, and a warning is logged.

        Args:
            shapes: the parameters of a model with this architecture, scanned or not, or their
                shapes and types.

        Raises:
            ValueError: if the weights are missing, pickled or damaged, or do not fit the shapes.
        """
        weights = self.matched(shapes)
        if weights.new:
            names = listed((name.removeprefix(mapping.ROOT) for name in weights.new), 5)
            log.warning("%s lacks this head, so it is newly initialised: %s", self.address, names)
        if weights.unused:
            log.info("%s: not using %s, of another head", self.address, listed(weights.unused))
        return weights

    def matched(self, shapes: Any) -> Weights:
        """As `weights`, without logging."""
        options = self._architecture.options
        with self._named():
            return Weights(
                configs.family_of(self.config),
                container.stored(self._pinned),
                shapes,
                heads=options["heads"],
                head=configs.head_of(self.config),
                tied=options.get("tied", True),
            )

    def load(
        self,
        length: int | None = None,
        *,
        num_classes: int | None = None,
        key: jax.Array | None = None,
        **options: Any,
    ) -> tuple[Model, dict[str, Any]]:
        """The model and its parameters, as NumPy arrays. These models have no other state.

        Args:
            length: the number of tokens in an example; None is the most that the model takes.
            num_classes: the outputs of an encoder's classifier; None is the checkpoint's number.
            key: the PRNG key for a newly initialised head; None is `jax.random.key(0)`.
            **options: further options of the factory, such as `scan`, `dropout` or `head`.

        Raises:
            ValueError: as `weights` and as the factory.
        """
        factory, published, vocabulary, longest = self.architecture()
        options = published | options
        if num_classes is None:
            classifies = options.get("head") in ("sequence", "tokens")
            num_classes = configs.labels_of(self.config) if classifies else vocabulary
        with self._named():
            model = MODELS[factory](
                (longest if length is None else length,), num_classes, **options
            )
        key = jax.random.key(0) if key is None else key
        shapes = jax.eval_shape(model.init, key)[0]
        weights, new = self.weights(shapes), {}
        if weights.new:
            head = lambda leaves: {name: leaves[name] for name in weights.new}
            new = jax.device_get(jax.jit(lambda k: head(mapping.named(model.init(k)[0])))(key))
        leaves = [new[name] if name in new else weights[name] for name in mapping.named(shapes)]
        return model, jax.tree.unflatten(jax.tree.structure(shapes), leaves)

    @contextlib.contextmanager
    def _named(self) -> Iterator[None]:
        """Begins the message of a ValueError with the address."""
        try:
            yield
        except ValueError as error:
            why = str(error).removeprefix(f"{self._pinned}: ")
            raise ValueError(f"{self.address}: {why}") from None


def open(address: str | Path) -> Source:
    """A pretrained GPT-2, Llama, SmolLM2, Qwen2, Qwen3, BERT or DistilBERT.

    Args:
        address: "hf://OWNER/NAME" or "hf://OWNER/NAME@REVISION" on the Hugging Face hub, or a
            folder on a disk or in a bucket, as `save_pretrained` of transformers writes it.

    Raises:
        ValueError: if there is no such model, or its architecture or an option is unsupported.
    """
    return Source(address)


def is_language_model(address: str | Path) -> bool:
    """Whether an address is for `open`: a model of transformers, supported or not.

    It is False for a missing path, a file, the folder of a run, and the image models of timm.

    Raises:
        ValueError: as `jaxdist.hub.download`, for an address on the hub.
    """
    is_folder = not hub.is_address(address)
    if is_folder and not container.holds(address, (CONFIG,)):
        return False
    path = hub.file(address, CONFIG)
    try:
        return path is not None and "model_type" in container.read_json(path)
    except ValueError:  # damaged: `open` says so, unless it is of a run
        return not is_folder or container.holds(address, (container.WEIGHTS, container.INDEX))
