"""Downloads and prepares a tensorflow-datasets data set: `jaxdist prepare cifar10`.

The data set is written in the array_record format, which training reads without TensorFlow.
"""

import importlib.util
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from jaxdist import cli
from jaxdist.names import install

PROG = "jaxdist prepare"
_DEFAULT = "~/tensorflow_datasets"


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, prepares the data set, and prints where it is."""
    parser = cli.Parser(
        prog=PROG,
        description="Download and prepare a tensorflow-datasets data set, once. Most image data "
        "sets need the `prepare` extra for this; training does not.",
        epilog=f"For a bucket, the data set is prepared in {_DEFAULT} and then uploaded.",
    )
    add = parser.add_argument
    add("name", metavar="NAME", help="such as cifar10, or name/config:version")
    add(
        "--data_dir",
        type=cli.location,
        metavar="DIR",
        help=f"a folder or gs://BUCKET/PATH (default: $TFDS_DATA_DIR, or else {_DEFAULT})",
    )
    add(
        "--manual_dir",
        type=cli.path,
        metavar="DIR",
        help="folder of archives that must be downloaded by hand, as for imagenet2012 "
        "(default: downloads/manual in the local data folder)",
    )
    add(
        "--import",
        dest="imports",
        nargs="+",
        action="extend",
        type=cli.path,
        default=[],
        metavar="FILE",
        help="run Python files that define your own data set builders",
    )
    add("--traceback", action="store_true", help="show the full traceback of an error")
    given = parser.parse_args(sys.argv[1:] if argv is None else argv)
    with cli.clean_errors(given.traceback):
        for file in given.imports:
            _import(file)
        print(prepare(given.name, given.data_dir, given.manual_dir))


def prepare(name: str, data_dir: str | Path | None = None, manual_dir: Path | None = None) -> str:
    """Prepares a data set unless it is prepared already, and returns a line that says where it is.

    Raises:
        ValueError: if the data set is unknown, exists in another format, or needs a missing package
            or a manual download.
        OSError: if a download fails, or the data cannot be written.
    """
    from jaxdist import storage
    from jaxdist.data.tfds import INFO, data_root, find_builder

    root = data_root(data_dir)
    remote = storage.is_remote(root)
    local = Path(_DEFAULT).expanduser() if remote else root
    builder = find_builder(name, local, str(root))
    built = Path(builder.data_dir)
    folder = root / built.relative_to(local)
    exists = storage.is_file(folder / INFO)
    if builder.is_prepared() and not (remote and exists):
        _check_format(builder)
    if exists:
        return f"{name} is already prepared in {folder}"
    if remote:  # find a missing or read-only bucket before the download
        storage.write(root / "jaxdist_write_test", b"")
        storage.remove(root / "jaxdist_write_test")
    if not builder.is_prepared():
        _build(builder, manual_dir)
    if remote:  # readers take the data set for complete once INFO exists
        for file in sorted(storage.files(built), key=lambda file: file == INFO):
            storage.write(folder / file, (built / file).read_bytes())
    sizes = ", ".join(f"{split} {of.num_examples:,}" for split, of in builder.info.splits.items())
    return f"prepared {name} in {folder} (examples: {sizes})"


def _import(file: Path) -> None:
    """Imports a file under its own name, by which tensorflow-datasets finds a builder's code."""
    spec = importlib.util.spec_from_file_location(file.stem, file.absolute())
    if not file.is_file() or spec is None or spec.loader is None:
        raise ValueError(f"--import {file}: expected an existing .py file")
    if file.stem in sys.modules or file.stem in sys.stdlib_module_names or "." in file.stem:
        raise ValueError(
            f"--import {file}: {file.stem!r} is unavailable as a module name; rename it"
        )
    sys.modules[file.stem] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[file.stem])


def _check_format(builder: Any) -> None:
    formats = {each.value for each in builder.info.available_file_formats()}
    if "array_record" not in formats:
        raise ValueError(
            f"{builder.data_dir} holds {builder.name} in a format without random access; move that "
            f"folder aside, or choose another --data_dir"
        )


def _build(builder: Any, manual_dir: Path | None) -> None:
    from tensorflow_datasets.core import download
    from tensorflow_datasets.core.download.download_manager import NonMatchingChecksumError

    config = download.DownloadConfig(manual_dir=manual_dir, try_download_gcs=False)
    try:
        builder.download_and_prepare(download_config=config, file_format="array_record")
    except ImportError as error:
        if (error.name or "").partition(".")[0] == "tensorflow":
            reason = f"TensorFlow: {install('prepare')}"
        else:
            reason = f"another package: {_one_line(error)}"
        raise ValueError(f"preparing {builder.name} needs {reason}") from error
    except AssertionError as error:  # how tensorflow-datasets asks for a manual download
        raise ValueError(f"cannot prepare {builder.name}: {_one_line(error)}") from error
    except (OSError, download.DownloadError, NonMatchingChecksumError) as error:
        raise OSError(f"cannot prepare {builder.name}: {_one_line(error)}") from error


def _one_line(error: Exception) -> str:
    return " ".join(str(error).split())
