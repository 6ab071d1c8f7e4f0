"""Folders of one's own examples with masks: what is read, and what is said of a wrong one."""

import numpy as np
import pytest
from PIL import Image

from experiments.studies.common import masks
from experiments.studies.pseudo_labels import run

RNG = np.random.default_rng(0)
PIXELS = RNG.integers(0, 256, (4, 8, 12, 3), np.uint8)
CLASSES = RNG.integers(0, 3, (4, 8, 12), np.uint8)


@pytest.fixture
def folder(tmp_path):
    """Two images for training and two for testing, with palettes as those of PASCAL VOC."""
    for i, (x, y) in enumerate(zip(PIXELS, CLASSES, strict=True)):
        part = tmp_path / ("train" if i < 2 else "test")
        for name in ("images", "masks"):
            (part / name).mkdir(parents=True, exist_ok=True)
        Image.fromarray(x).save(part / "images" / f"{i}.png")
        mask = Image.fromarray(y, "P")
        mask.putpalette(range(9))
        mask.save(part / "masks" / f"{i}.png")
    return tmp_path


def read(folder):
    dataset = masks.read(str(folder), inputs="images", masks={"masks": (0, 1)})
    return dataset.train.tree, dataset.test.tree


def test_images_and_their_classes(folder):
    unknown = np.where(CLASSES[2] == 1, masks.UNKNOWN, CLASSES[2])
    np.save(folder / "test" / "masks" / "2.npy", unknown)
    (folder / "test" / "masks" / "2.png").unlink()
    (x, y), (_, tested) = read(folder)
    np.testing.assert_array_equal(x, PIXELS[:2])
    np.testing.assert_array_equal(y["masks"], CLASSES[:2])
    np.testing.assert_array_equal(tested["masks"][0] == -1, CLASSES[2] == 1)


@pytest.mark.parametrize(
    ("name", "content", "said"),
    [
        ("masks/2.png", np.zeros((8, 8), np.uint8), r"2.png is \[8, 8\]: .* \[8, 12\]"),
        ("masks/2.png", np.full((8, 12), 3, np.uint8), "2.png has pixels of class 3: .* 0 to 2"),
        ("masks/2.png", PIXELS[0], r"2.png is \[8, 12, 3\]"),
        ("images/2.png", PIXELS[0, :4], r"3.png is uint8 \[8, 12, 3\]: .* one size"),
        ("images/2.png", b"\x89PNG", "2.png cannot be read"),
        ("images/2.png", None, "'2' is not both in 'images' and in 'masks'"),
        ("masks/5.png", CLASSES[0], "'5' is not both"),
    ],
)
def test_a_wrong_file_is_named(name, content, said, folder):
    file = folder / "test" / name
    file.unlink(missing_ok=True)
    if isinstance(content, bytes):
        file.write_bytes(content)
    elif content is not None:
        Image.fromarray(content).save(file)
    with pytest.raises(ValueError, match=said):
        read(folder)


def test_a_study_says_what_it_lacks_in_a_line(folder, tmp_path, capsys):
    words = ["--workdir", str(tmp_path / "run"), "--data", str(folder)]
    with pytest.raises(SystemExit, match="2"):
        run.main(words)
    [line] = capsys.readouterr().err.splitlines()
    assert "2 images uint8 for training: allowed are uint8, 80" in line
