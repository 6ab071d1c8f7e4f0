"""IDX and NPZ files: right ones, and those that are refused."""

import gzip
import io
import zipfile

import numpy as np
import pytest

from jaxdist.data import idx, limits, normalize, npz

IDX_NAMES = [
    "train-images-idx3-ubyte",
    "train-labels-idx1-ubyte",
    "t10k-images-idx3-ubyte",
    "t10k-labels-idx1-ubyte",
]
GOLDEN_IMAGE = bytes.fromhex("00000803 00000002 00000001 00000003 000102 fdfeff")
GOLDEN_LABEL = bytes.fromhex("00000801 00000002 07 02")


def write_idx(folder, *, dotted=False, zipped=False, **changed):
    """Four IDX files of two 1 x 3 images; `changed` replaces the bytes of some (None: no file)."""
    contents = [GOLDEN_IMAGE, GOLDEN_LABEL] * 2
    for stem, name, content in zip(
        ["train_images", "train_labels", "t10k_images", "t10k_labels"],
        IDX_NAMES,
        contents,
        strict=True,
    ):
        content = changed.get(stem, content)
        if content is None:
            continue
        name = name.replace("-idx", ".idx") if dotted else name
        if zipped:
            name, content = f"{name}.gz", gzip.compress(content)
        (folder / name).write_bytes(content)
    return str(folder)


@pytest.mark.parametrize("dotted", [False, True])
@pytest.mark.parametrize("zipped", [False, True])
def test_idx_reads_golden_bytes(tmp_path, dotted, zipped):
    dataset = idx(path=write_idx(tmp_path, dotted=dotted, zipped=zipped))
    x, y = dataset.test[np.array([1, 0])]
    np.testing.assert_array_equal(x[..., 0], [[[253, 254, 255]], [[0, 1, 2]]])
    np.testing.assert_array_equal(y, [2, 7])
    assert dataset.input_shape == (1, 3, 1)
    assert dataset.num_classes == 8
    np.testing.assert_allclose(dataset.mean, 127.5 / 255)


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"train_labels": None}, "allowed is one of train-labels-idx1-ubyte, "),
        ({"t10k_images": GOLDEN_IMAGE[:-1]}, r"t10k-images.*says \[2, 1, 3\] bytes, it holds 5"),
        ({"t10k_images": GOLDEN_IMAGE + b"x"}, "it holds 7"),
        ({"t10k_images": GOLDEN_IMAGE[:9]}, "is damaged|begins with"),
        ({"train_images": b""}, "begins with ''"),
        ({"train_images": GOLDEN_LABEL}, "begins with '00000801': allowed is IDX, '00000803'"),
        ({"train_labels": bytes.fromhex("00000801 00000003 010203")}, "one integer per image"),
        (
            {
                "train_images": bytes.fromhex("00000803 00000000 00000001 00000003"),
                "train_labels": bytes.fromhex("00000801 00000000"),
            },
            "from one example",
        ),
        (
            {"t10k_images": bytes.fromhex("00000803 00000002 00000003 00000001 000102 fdfeff")},
            "as in training",
        ),
        ({"train_images": bytes.fromhex("00000803 ffffffff ffffffff 00000001 00")}, "is damaged"),
    ],
)
@pytest.mark.parametrize("zipped", [False, True])
def test_idx_rejects_bad_files_by_name(tmp_path, changed, message, zipped):
    path = write_idx(tmp_path, zipped=zipped, **changed)
    with pytest.raises(ValueError, match=message) as caught:
        idx(path=path)
    assert str(tmp_path) in str(caught.value)


def test_idx_rejects_bad_folders_and_truncated_gzip(tmp_path):
    with pytest.raises(ValueError, match="nowhere' is not a folder"):
        idx(path=str(tmp_path / "nowhere"))
    with pytest.raises(ValueError, match="holds nothing: allowed is one of train-images"):
        idx(path=str(tmp_path))
    path = write_idx(tmp_path, zipped=True)
    file = tmp_path / "t10k-labels-idx1-ubyte.gz"
    whole = file.read_bytes()
    for damaged in (whole[:-10], b"not gzip", b""):
        file.write_bytes(damaged)
        with pytest.raises(ValueError, match=r"t10k-labels-idx1-ubyte\.gz (is damaged|begins)"):
            idx(path=path)


def npz_arrays(**changed):
    rng = np.random.default_rng(0)
    arrays = {
        "x_train": rng.integers(0, 256, (7, 4, 5, 3), dtype=np.uint8),
        "y_train": np.array([0, 1, 2, 3, 4, 1, 2])[:, None],
        "x_test": rng.integers(0, 256, (2, 4, 5, 3), dtype=np.uint8),
        "y_test": np.array([4, 0], np.uint8),
    }
    return arrays | changed


def test_npz_round_trip(tmp_path):
    arrays = npz_arrays()
    np.savez_compressed(tmp_path / "data.npz", **arrays)
    dataset = npz(path=str(tmp_path / "data.npz"))
    x, y = dataset.train[np.array([6, 2, 2])]
    np.testing.assert_array_equal(x, arrays["x_train"][[6, 2, 2]])
    np.testing.assert_array_equal(y, [2, 2, 2])
    np.testing.assert_array_equal(dataset.test.labels, [4, 0])
    assert (dataset.input_shape, dataset.num_classes) == ((4, 5, 3), 5)
    pixels = arrays["x_train"] / 255
    np.testing.assert_allclose(dataset.mean, pixels.mean((0, 1, 2)), rtol=1e-9)
    np.testing.assert_allclose(dataset.std, pixels.std((0, 1, 2)), rtol=1e-9)


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"y_train": np.arange(6)}, r"labels are int64 \[6\] for 7 images"),
        ({"y_test": np.array([0.0, 1.0])}, "labels are float64"),
        ({"y_test": np.array([-1, 1])}, "labels hold -1"),
        ({"y_train": np.array([0, 1, 2, 3, 4, 1, 2 * 10**9])}, "more than 1,048,576 classes"),
        ({"y_test": np.array([0, 2**32 + 1])}, "fit in int32"),
        ({"y_test": np.array([0, None])}, "'y_test' holds pickled objects"),
        ({"x_train": np.full((7, 4, 5), 2.0), "x_test": np.ones((2, 4, 5))}, r"floats in \[0, 1\]"),
        (
            {"x_train": np.ones((7, 2)), "x_test": np.array([[1, 1], [1, 1e39]])},
            r"x_test\[1\] holds",
        ),
        ({"x_train": np.zeros((7, 4, 5, 3))}, "images are float64"),
        ({"x_train": np.zeros((7, 60), np.uint8)}, r"expected \(60,\), as in training"),
        ({"x_test": np.zeros((2, 4, 5, 1), np.uint8)}, "as in training"),
    ],
)
def test_npz_rejects_bad_arrays(tmp_path, changed, message):
    np.savez(tmp_path / "data.npz", **npz_arrays(**changed))
    with pytest.raises(ValueError, match=message):
        npz(path=str(tmp_path / "data.npz"))


def test_npz_rejects_bad_files(tmp_path):
    file = tmp_path / "data.npz"
    with pytest.raises(ValueError, match="is not a file"):
        npz(path=str(file))
    np.savez(file, x_train=np.zeros(1), other=np.zeros(1))
    with pytest.raises(ValueError, match=r"lacks \['y_train', 'x_test', 'y_test'\].*'other'"):
        npz(path=str(file))
    buffer = io.BytesIO()
    np.save(buffer, np.zeros(3))
    np.savez(file, **npz_arrays())
    for damaged in (file.read_bytes()[:-30], b"", b"text", buffer.getvalue()):
        file.write_bytes(damaged)
        with pytest.raises(ValueError, match=r"data\.npz' cannot be read as a \.npz archive"):
            npz(path=str(file))


def test_npz_float_images_are_normalised_like_their_bytes(tmp_path):
    arrays = npz_arrays()
    np.savez(tmp_path / "bytes.npz", **arrays)
    floats = {name: arrays[name] / 255 for name in ("x_train", "x_test")}
    np.savez(tmp_path / "floats.npz", **arrays | floats)
    sets = [npz(path=tmp_path / name) for name in ("bytes.npz", "floats.npz")]
    assert [each.scale for each in sets] == [255, 1]
    one, other = (normalize(d.test[np.arange(2)][0], d.mean, d.std, d.scale) for d in sets)
    np.testing.assert_allclose(one, other, atol=1e-5)


def test_npz_features_stay_raw(tmp_path):
    x = np.arange(14.0).reshape(7, 2)
    np.savez(tmp_path / "data.npz", **npz_arrays(x_train=x, x_test=x[:2]))
    dataset = npz(path=tmp_path / "data.npz")
    np.testing.assert_array_equal(dataset.train[np.arange(7)][0], x)
    assert (dataset.mean, dataset.std, dataset.scale) == ((6, 7), (4, 4), 1)


def test_headers_are_checked_before_memory_is_allocated(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "memory", lambda: 2**30)
    file = tmp_path / "data.npz"
    with zipfile.ZipFile(file, "w") as archive:
        for name in npz_arrays():
            with archive.open(f"{name}.npy", "w") as stream:
                header = {"descr": "|u1", "fortran_order": False, "shape": (10**9, 28, 28)}
                np.lib.format.write_array_header_1_0(stream, header)
    with pytest.raises(ValueError, match=r"'x_train' claims .*730.2 GiB.* holds 0 bytes"):
        npz(path=file)
    huge = bytes.fromhex("00000803 3b9aca00 0000001c 0000001c")
    with pytest.raises(ValueError, match=r"ubyte\.gz, whose header .* needs 730\.2 GiB"):
        idx(path=write_idx(tmp_path, zipped=True, train_images=huge))
    np.savez_compressed(file, **npz_arrays())
    monkeypatch.setattr(limits, "memory", lambda: 500)
    with pytest.raises(ValueError, match="its content needs"):
        npz(path=file)
