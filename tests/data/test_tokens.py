"""Token files and shards of any size, and the bundled text."""

import gzip
import math
import pickle
import struct
import sys

import jax
import numpy as np
import pytest

from jaxdist import Workers
from jaxdist.data import Loader, Sampler, TokenFile, shards, text, tokens
from jaxdist.data.token_shards import Shard
from jaxdist.models import Model
from jaxdist.tasks import language_model
from tests.training.ways import linear

T = 7


def written(folder, name="train.bin", num=1000, dtype="<u2", top=50):
    ids = np.random.default_rng(num).integers(0, top, num).astype(dtype)
    ids.tofile(folder / name)
    return str(folder / name), ids


@pytest.mark.parametrize("dtype", ["uint16", "uint32"])
def test_every_token_but_the_first_is_predicted_once(tmp_path, dtype):
    path, ids = written(tmp_path, num=200, dtype=np.dtype(dtype).newbyteorder("<"))
    found = tokens(path=path, length=T, dtype=dtype, vocabulary=50, test_fraction=0.2)
    assert (found.input_shape, found.num_classes) == ((T,), 50)
    for part, of in ((found.train, ids[:160]), (found.test, ids[160:])):
        assert len(part) == (len(of) - 1) // T
        x, y = part[np.arange(len(part))]
        assert x.dtype == y.dtype == np.int32
        np.testing.assert_array_equal(x.ravel(), of[: x.size])
        np.testing.assert_array_equal(y.ravel(), of[1 : 1 + y.size])


def test_another_file_to_test_with(tmp_path):
    path, ids = written(tmp_path)
    test_path, of_test = written(tmp_path, "val.bin", num=30)
    found = tokens(path=path, length=T, vocabulary=50, test_path=test_path)
    assert len(found.train) == 999 // T
    np.testing.assert_array_equal(found.train[np.array([1])][0][0], ids[T : 2 * T])
    np.testing.assert_array_equal(found.test[np.array([0])][1][0], of_test[1 : T + 1])


def test_batches_are_functions_of_seed_worker_and_step(tmp_path):
    """Each worker its own part, in any order, and on any devices."""
    path, ids = written(tmp_path)
    dataset = tokens(path=path, length=T, vocabulary=50)
    parts = shards.iid(dataset.train, 4, seed=1)
    assert len(np.unique(np.concatenate(parts))) == len(dataset.train)
    found = []
    for devices in (1, 4):
        workers = Workers.create(4, devices=jax.devices()[:devices])
        load = Loader(dataset.train, Sampler(parts, 5, seed=1), workers.sharding)
        found.append([np.asarray(load(step)[0]) for step in (3, 0, 3)])
    for one, four in zip(*found, strict=True):
        np.testing.assert_array_equal(one, four)
    np.testing.assert_array_equal(found[0][0], found[0][2])
    rows = Sampler(parts, 5, seed=1).indices(2, 3)
    np.testing.assert_array_equal(found[0][0][2], [ids[i * T : i * T + T] for i in rows])


def test_a_large_file_is_not_read_at_the_start(tmp_path, monkeypatch):
    """Nor is it sent to other processes: they read it themselves."""
    asked, read = [], Shard.read
    monkeypatch.setattr(Shard, "read", lambda self, spans: asked.extend(spans) or read(self, spans))
    path = tmp_path / "large.bin"
    with path.open("wb") as file:
        file.truncate(2 * 10**9)  # a hole: the disk holds nothing
    found = tokens(path=str(path), length=1023, vocabulary=50_257)
    assert 0 < sum(stop - start for start, stop in asked) < 5e6
    assert len(found.train) == 967_741
    x, _ = found.train[np.array([0, 967_740])]
    assert x.shape == (2, 1023)
    sent = pickle.dumps(found.train)
    assert len(sent) < 1000
    np.testing.assert_array_equal(pickle.loads(sent)[np.array([5])][0], np.zeros((1, 1023)))


def test_an_odd_size_is_refused(tmp_path):
    path = tmp_path / "odd.bin"
    path.write_bytes(bytes(2001))
    with pytest.raises(ValueError, match=r"holds 2001 bytes: .* uint16 .* multiple of 2"):
        tokens(path=str(path))
    path.write_bytes(bytes(2002))
    with pytest.raises(ValueError, match=r"holds 2002 bytes: .* uint32 .* multiple of 4"):
        tokens(path=str(path), dtype="uint32")
    path.write_bytes(b"")
    with pytest.raises(ValueError, match="holds 0 bytes"):
        tokens(path=str(path))


def test_ids_over_the_vocabulary_are_refused(tmp_path, monkeypatch):
    path, ids = written(tmp_path)
    ids[700] = 77
    ids.tofile(path)
    said = "train.bin holds the id 77 at token 700, read as uint16: .* below vocabulary=50"
    with pytest.raises(ValueError, match=said):
        tokens(path=path, length=T, vocabulary=50)
    assert tokens(path=path, length=T, vocabulary=78).num_classes == 78
    good, _ = written(tmp_path, "good.bin")
    with pytest.raises(ValueError, match=said):
        tokens(path=good, length=T, vocabulary=50, test_path=path)
    for name in ("_CHECKED", "_CHECKED_PER_SHARD"):  # as in a large corpus: the sample misses it
        monkeypatch.setattr(sys.modules["jaxdist.data.tokens"], name, 16)
    train = tokens(path=path, length=T, vocabulary=50).train
    with pytest.raises(ValueError, match=said):
        train[np.array([3, 100])]


def llmc(file, ids):
    magic, version, dtype = (20240520, 1, "<u2") if ids.max() < 2**16 else (20240801, 7, "<u4")
    header = struct.pack("<3i", magic, version, len(ids)).ljust(1024, b"\0")
    file.write_bytes(header + ids.astype(dtype).tobytes())


def megatron(file, ids):
    code, dtype = (8, "<u2") if ids.max() < 65_500 else (4, "<i4")
    ids.astype(dtype).tofile(file)
    first = len(ids) // 3
    index = b"MMIDIDX\0\0" + struct.pack("<QBQQ", 1, code, 2, 3)
    index += struct.pack("<2i2q", first, len(ids) - first, 0, first * np.dtype(dtype).itemsize)
    file.with_suffix(".idx").write_bytes(index + struct.pack("<3q", 0, 1, 2))


def npy(dtype):
    def write(file, ids):
        with file.open("wb") as stream:
            np.save(stream, ids.astype(dtype).reshape((2, -1) if len(ids) % 4 == 0 else -1))

    return write


def raw(dtype):
    return lambda file, ids: ids.astype(dtype or ("<u2" if ids.max() < 2**16 else "<u4")).tofile(
        file
    )


WRITERS = [llmc, megatron, npy("<i8"), npy(">u4"), raw(None), raw("<u4"), raw("<i8")]


def everything(source):
    """All tokens of a source, read in reverse order of its sequences."""
    x, y = (part[::-1] for part in source[np.arange(len(source))[::-1]])
    return np.append(x, y[-1, -1])


@pytest.mark.parametrize("seed", range(24))
def test_shards_of_any_format_are_read_back_as_one_stream(tmp_path, seed):
    rng = np.random.default_rng(seed)
    vocabulary, length = [50, 50_257, 128_256, 262_144][seed % 4], int(rng.integers(1, 40))
    pieces = [rng.integers(0, vocabulary, rng.integers(8, 60)) for _ in range(12)]
    for number, piece in enumerate(pieces):
        WRITERS[rng.integers(len(WRITERS))](tmp_path / f"shard_{number}.bin", piece)
    ids = np.concatenate(pieces)
    path = [tmp_path, str(tmp_path / "shard_*")][seed // 4 % 2]
    dataset = tokens(path=path, length=length, vocabulary=vocabulary, test_fraction=0.3)
    cut = len(ids) - round(0.3 * len(ids))
    for source, part in ((dataset.train, ids[:cut]), (dataset.test, ids[cut:])):
        whole = (len(part) - 1) // length * length + 1
        np.testing.assert_array_equal(everything(source), part[:whole])


def test_the_width_of_raw_ids(tmp_path, caplog):
    file = tmp_path / "ids.bin"
    read = lambda **options: everything(tokens(path=file, length=1, **options).train)[:4].tolist()
    np.tile([100_000, 5], 200).astype("<u4").tofile(file)
    assert read(vocabulary=128_256) == [100_000, 5, 100_000, 5]
    assert read(vocabulary=128_256, format="raw") == [34_464, 1, 5, 0]
    with pytest.raises(ValueError, match="id 100000 at token 0, read as uint32"):
        read(vocabulary=50_257)
    caplog.clear()
    np.tile([1, 1, 0, 1], 200).astype("<u2").tofile(file)  # which would fit as uint32 too
    assert read(vocabulary=128_256) == [1, 1, 0, 1]
    assert not caplog.messages
    np.tile([9, 5], 200).astype("<u4").tofile(file)
    assert read(vocabulary=50) == [9, 5, 9, 5]
    assert "as uint32, which its content indicates, instead of uint16" in caplog.text


def test_a_megatron_set_is_named_by_either_file_or_their_prefix(tmp_path):
    megatron(tmp_path / "web.v1.bin", np.arange(70_000, 70_400))
    for name in ("web.v1", "web.v1.bin", "web.v1.idx"):
        train = tokens(path=tmp_path / name, length=2, vocabulary=80_000).train
        assert train[np.array([1])][0].tolist() == [[70_002, 70_003]]
    (tmp_path / "web.v1.bin").unlink()
    with pytest.raises(ValueError, match=r"Megatron index, but .*web.v1.bin is missing"):
        tokens(path=tmp_path / "web.v1.idx")


@pytest.mark.parametrize("write", WRITERS[:3])
def test_an_incomplete_shard_is_refused(tmp_path, write):
    write(file := tmp_path / "a.bin", np.arange(999))
    file.write_bytes(file.read_bytes()[:-8])
    with pytest.raises(ValueError, match=r"a.bin holds .* declares 999 .* damaged or incomplete"):
        tokens(path=file)


@pytest.mark.parametrize(
    ("write", "said"),
    [
        (lambda file, ids: file.write_bytes(gzip.compress(ids.tobytes())), "is a gzip file, not"),
        (lambda file, ids: np.savetxt(file, ids, "%d"), "holds text, not binary token ids"),
        (npy("<f4"), r"holds float32 \[999\]: expected integer ids"),
        (lambda file, ids: npy("<i8")(file, ids - 100), "holds the id -100 at token 0"),
    ],
)
def test_other_content_is_refused_by_name(tmp_path, write, said):
    write(tmp_path / "a.bin", np.arange(999))
    with pytest.raises(ValueError, match=said):
        tokens(path=tmp_path / "a.bin", vocabulary=2**16)


def test_validation_shards_are_never_trained_on(tmp_path, caplog):
    for number, name in enumerate(["web_val_0.bin", "web_train_1.bin", "web_train_2.bin"]):
        llmc(tmp_path / name, np.full(9, number))
    (tmp_path / "meta.pkl").touch()
    with pytest.raises(ValueError, match=r"includes .*web_val_0.bin, whose name marks it as held"):
        tokens(path=tmp_path, length=1)
    assert "not .bin or .npy files: meta.pkl" in caplog.text
    dataset = tokens(path=tmp_path, test_path=tmp_path / "*_val_*", length=1)
    assert everything(dataset.train).tolist() == [1] * 9 + [2] * 9
    assert everything(dataset.test).tolist() == [0] * 9


def test_a_part_of_one_raw_file(tmp_path):
    path, ids = written(tmp_path)
    np.testing.assert_array_equal(everything(TokenFile(path, "uint16", 5, 10, 31)), ids[10:31])


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"path": "/no/such.bin"}, "path='/no/such.bin' is not a file"),
        ({"test_path": "/no/such.bin"}, "test_path='/no/such.bin' is not a file"),
        ({"length": 0}, "length=0: allowed are integers from 1"),
        ({"length": 1000}, "leaves 990 tokens: allowed are more than length=1000"),
        ({"length": 10}, "test_fraction=0.01 leaves 10 tokens"),
        ({"vocabulary": 1}, "vocabulary=1: allowed are integers from 2"),
        ({"dtype": "int16"}, "dtype='int16': allowed are 'uint16' and 'uint32'"),
        ({"test_fraction": 1.0}, r"test_fraction=1\.0: allowed are numbers in \(0, 1\)"),
        ({"bytes_per_token": -1.0}, r"bytes_per_token=-1\.0: allowed are finite numbers from 0"),
    ],
)
def test_wrong_options(tmp_path, options, said):
    path, _ = written(tmp_path)
    with pytest.raises(ValueError, match=said):
        tokens(**{"path": path, "vocabulary": 50, "length": T} | options)


def test_tokens_have_no_labels(tmp_path):
    path, _ = written(tmp_path)
    with pytest.raises(ValueError, match=r"allowed are shards that need none \(iid\)"):
        shards.dirichlet(tokens(path=path, length=T, vocabulary=50).train, 2, 0)


def test_the_bundled_text_is_english_of_python_itself():
    found = text(length=64)
    x, y = found.train[np.arange(len(found.train))]
    read = bytes(x.ravel().astype(np.uint8)).decode(errors="ignore")
    assert len(read) > 300_000
    assert read.count(" the ") > 2000
    assert found.num_classes == 256
    np.testing.assert_array_equal(x[0, 1:], y[0, :-1])


def test_strides_and_larger_vocabularies():
    plain, close = (text(length=64, stride=s, vocabulary=300) for s in (None, 16))
    assert close.num_classes == 300
    assert len(close.train) // len(plain.train) in (3, 4)
    assert len(close.test) == len(plain.test)
    np.testing.assert_array_equal(close.train[np.array([4])][0], plain.train[np.array([1])][0])
    for stride, allowed in ((0, "from 1"), (65, "to 64, the length")):
        with pytest.raises(ValueError, match=f"stride={stride}: allowed are integers {allowed}"):
            text(length=64, stride=stride)
    with pytest.raises(ValueError, match="vocabulary=255: allowed are integers from 256"):
        text(vocabulary=255)


def test_nan_logits_are_not_scored(tmp_path):
    np.zeros(1000, "<u2").tofile(tmp_path / "zeros.bin")
    dataset = tokens(path=tmp_path / "zeros.bin", length=T, vocabulary=3)
    apply = lambda params, state, x, train: (jax.numpy.full((*x.shape, 3), math.nan), state)
    task = language_model(Model(None, apply), dataset)
    assert jax.jit(task.measure)({}, {}, dataset.test[np.arange(1)])["accuracy"].tolist() == [0]
    assert math.isnan(task.report({"loss": math.nan}, 1)["perplexity"])


def test_bits_a_byte_come_from_the_same_sum(tmp_path):
    path, _ = written(tmp_path)
    options = {"path": path, "length": T, "vocabulary": 50}
    report = lambda dataset: language_model(linear(), dataset).report({"loss": 3.0}, 10)
    assert "bits_per_byte" not in report(tokens(**options))
    found = report(tokens(**options, bytes_per_token=4.5))
    assert found["bits_per_byte"] == pytest.approx(3.0 / math.log(2) / 4.5)
    of_bytes = report(text(length=64))
    assert of_bytes["bits_per_byte"] == of_bytes["bits_per_token"]
