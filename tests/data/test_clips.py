"""Clips: that drawn digits move as their class says, and folders of clips."""

import itertools
import pickle

import numpy as np
import pytest

from jaxdist.data import clip_folder, clips
from jaxdist.data.clips import DIRECTIONS


def test_digits_move_in_the_direction_of_their_class():
    """It is the sign of the move that explains the next frame best."""
    dataset = clips(train=40, test=30)
    x, y = dataset.test[np.arange(30)]
    assert len({*y.tolist()}) == len(DIRECTIONS)
    moves = [*itertools.product(range(-2, 3), repeat=2)]
    for clip, label in zip(x[..., 0] / 255, y, strict=True):
        for last, frame in itertools.pairwise(clip):
            apart = [np.abs(np.roll(last, move, (0, 1)) - frame).sum() for move in moves]
            assert tuple(np.sign(moves[np.argmin(apart)])) == DIRECTIONS[label]
    everything = dataset.train[np.arange(40)][0] / 255
    np.testing.assert_allclose(dataset.mean, everything.mean(), rtol=1e-6)
    np.testing.assert_allclose(dataset.std, everything.std(), rtol=1e-6)


def write(root, part, label, name, clip):
    file = root / part / label / f"{name}.npy"
    file.parent.mkdir(parents=True, exist_ok=True)
    np.save(file, clip)
    return file


@pytest.fixture
def folder(tmp_path):
    """Two classes; clip i is all i."""
    for i, label in enumerate(["jump", "jump", "run"]):
        write(tmp_path, "train", label, i, np.full((3, 4, 6, 2), i, np.uint8))
    write(tmp_path, "test", "run", 3, np.full((3, 4, 6, 2), 3, np.uint8))
    return tmp_path


def test_a_folder_of_clips_is_read_as_it_lies(folder):
    dataset = clip_folder(path=str(folder))
    assert (dataset.input_shape, dataset.num_classes) == ((3, 4, 6, 2), 2)
    x, y = pickle.loads(pickle.dumps(dataset.train))[np.array([2, 0])]
    assert (x.shape, x.dtype, y.tolist()) == ((2, 3, 4, 6, 2), np.uint8, [1, 0])
    assert x[:, 0, 0, 0, 0].tolist() == [2, 0]
    assert dataset.test.labels.tolist() == [1]
    np.testing.assert_allclose(dataset.mean, [1 / 255] * 2, rtol=1e-6)


def test_tools_folders_are_no_classes_and_other_files_are_counted(folder, caplog):
    write(folder, "train", ".ipynb_checkpoints", 0, np.zeros((3, 4, 6, 2), np.uint8))
    (folder / "train" / "run" / "4.mp4").touch()
    dataset = clip_folder(path=folder)
    assert (dataset.class_names, dataset.train.labels.tolist()) == (("jump", "run"), [0, 0, 1])
    assert "Skipped 2 files" in caplog.text
    assert "1 not ending in .npy, such as 'run/4.mp4'" in caplog.text
    assert clip_folder(path=folder, legacy_listing=True).num_classes == 3


def test_clips_of_unequal_length_and_broken_files_are_named(folder):
    five, read = np.zeros((5, 4, 6, 2), np.uint8), lambda: clip_folder(path=str(folder))
    other = write(folder, "train", "run", "other", five)
    with pytest.raises(ValueError, match=r"run/other.npy' is \[5, 4, 6, 2\]: allowed are clips of"):
        read()
    other.write_bytes(other.read_bytes()[:-1])
    with pytest.raises(ValueError, match=r"run/other.npy' cannot be read as an array of NumPy"):
        read()
    np.save(other, np.zeros((3, 4, 6, 2)))
    with pytest.raises(ValueError, match=r"run/other.npy' is float64 .*: allowed is a clip, uint8"):
        read()
    other.unlink()
    write(folder, "test", "run", 3, five)
    with pytest.raises(ValueError, match=r"test examples are \(5, 4, 6, 2\)"):
        read()
