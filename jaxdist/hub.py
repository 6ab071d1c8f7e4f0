"""The files of a published model, on the Hugging Face hub or in a folder."""

import re
from http import HTTPStatus
from pathlib import Path

from jaxdist import storage
from jaxdist.names import install

SCHEME = "hf://"
"""The beginning of an address on the hub: "hf://OWNER/NAME" or "hf://OWNER/NAME@REVISION"."""


def is_address(address: object) -> bool:
    """Whether a path or text is an address on the hub.

    Example:
        >>> is_address("hf://distilbert/distilgpt2"), is_address("models/distilgpt2")
        (True, False)
    """
    return str(address).startswith(SCHEME)


def file(address: str | Path, name: str) -> Path | None:
    """A local copy of one of a model's files; None if the model has no such file.

    Args:
        address: an address on the hub, or a folder on a disk or in a bucket.
        name: the file's name within the model.

    Raises:
        ValueError: as `download`.
        OSError: if a bucket cannot be read.
    """
    if is_address(address):
        return download(str(address), name)
    path = storage.path("model", address) / name
    return storage.cached(path) if storage.is_file(path) else None


def download(address: str, name: str) -> Path | None:
    """A file of a model on the hub, downloaded unless it is cached; None if there is no such file.

    Raises:
        ValueError: in one line, if the address is malformed, huggingface_hub is not installed, the
            model or revision does not exist or needs a login, or the hub cannot be reached.
    """
    parts = re.fullmatch(rf"{SCHEME}(\w[\w.-]*(?:/\w[\w.-]*)?)/?(?:@(\S+))?", address)
    if parts is None:
        raise ValueError(f"{address!r} must be {SCHEME}OWNER/NAME or {SCHEME}OWNER/NAME@REVISION")
    try:
        import huggingface_hub as client
        from huggingface_hub import constants, errors
    except ImportError:
        raise ValueError(f"{SCHEME} needs huggingface_hub: {install('hub')}") from None
    model, revision = parts.groups()
    try:
        return Path(client.hf_hub_download(model, name, revision=revision))
    except errors.LocalEntryNotFoundError as error:
        knows = lambda name: client.try_to_load_from_cache(model, name, revision=revision)
        is_model_cached = knows("config.json") or knows("model.safetensors")
        if knows(name) or (constants.HF_HUB_OFFLINE and is_model_cached):
            return None  # the cache records its absence, or is all that the user wants to be used
        status = getattr(getattr(error.__cause__, "response", None), "status_code", None)
        if status == HTTPStatus.NOT_FOUND:  # a mirror does not say what is missing
            if is_model_cached:
                return None
            why = f"{name} was not found (HTTP 404): check the model's name and revision"
        elif status is not None:
            why = f"{name} is not cached, and the hub answered with HTTP {status}"
        else:
            why = f"{name} is not cached, and the hub cannot be reached"
    except errors.EntryNotFoundError:
        return None
    except errors.GatedRepoError:
        why = "the model is gated: accept its terms on the hub, and set HF_TOKEN"
    except errors.RevisionNotFoundError:
        why = f"the model has no revision {revision!r}"
    except errors.RepositoryNotFoundError:
        why = "the hub has no such model; a private one needs HF_TOKEN"
    except Exception as error:  # those of its HTTP library share no base class with the others
        why = f"{name} cannot be downloaded ({first_line(error)})"
    raise ValueError(f"{address}: {why}")


def first_line(error: Exception) -> str:
    """The beginning of another library's error message."""
    return next(iter(str(error).strip().splitlines()), type(error).__name__)[:200]
