"""`jaxdist select`, from a user's files to the next sheet."""

import numpy as np
import pytest

import jaxdist
from jaxdist.__main__ import main
from tests.active.test_labelling import picture, rows_of, save


def select(data, *flags):
    workdir = data.with_name("work")
    main(["select", "--data", str(data), "--workdir", str(workdir), "--no_progress", *flags])
    return sorted((workdir / "sheets").iterdir())


@pytest.mark.slow
def test_a_table_gets_the_rows_of_the_smallest_margin(tmp_path, capsys):
    x = np.random.default_rng(0).normal(size=(40, 2)).round(4)
    labels = [*("yes" if a > b else "no" for a, b in x[:6]), *[""] * 34]
    save(
        tmp_path / "t.csv",
        [["a", "b", "y"], *([*row, y] for row, y in zip(x, labels, strict=True))],
    )
    flags = ["--label", "y", "--count", "4", "--strategy", "margin", "--model", "mlp(widths=())"]
    flags += ["--steps", "4"]
    (sheet,) = select(tmp_path / "t.csv", *flags)
    (folder,) = (tmp_path / "work" / "runs").iterdir()
    loaded = jaxdist.load(folder)
    np.testing.assert_allclose(loaded.run.dataset.train[np.arange(6)][0], x[:6], rtol=1e-6)
    assert len(loaded.run.dataset.train) == 6
    head = loaded.trained().params["head"]
    logits = (x - x.mean(0)) / x.std(0) @ head["kernel"] + head["bias"]
    closest = 6 + np.argsort(np.abs(logits[6:, 0] - logits[6:, 1]))[:4]
    assert [row[0] for row in rows_of(sheet)[1:]] == [f"line {i + 2}" for i in closest]
    assert select(tmp_path / "t.csv", *flags) == [sheet]
    assert "No new labels since the last sheet" in capsys.readouterr().out


@pytest.mark.slow
def test_a_folder_without_labels_is_sampled_to_its_end(tmp_path, capsys, caplog):
    photos, names = tmp_path / "photos", [f"day/{i}.png" for i in range(5)]
    for name in names:
        picture(photos / name)
    (photos / "day" / "broken.png").write_text("no image")
    flags = "--classes", "cat", "dog", "--count", "3"
    (first,) = select(photos, *flags)
    assert "random sample" in capsys.readouterr().out
    header, *rows = rows_of(first)
    save(
        first, [header, rows[2], [rows[0][0], "skip", rows[0][2]], [rows[1][0], "cat", rows[1][2]]]
    )
    second = select(photos, *flags)[1]
    assert sorted(row[0][2:] for row in rows + rows_of(second)[1:]) == names
    assert "broken.png' is broken" in caplog.text
    save(first, [header, [rows[2][0], "dog", rows[2][2]]])
    assert select(photos, *flags) == [first, second]
    assert "Nothing is left to select" in capsys.readouterr().out
    assert sorted(row[1] for row in rows_of(tmp_path / "work" / "labels.csv")[1:]) == ["cat", "dog"]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--strategy", "bald"], "bald(num=20) needs 'committee'"),
        (["--label", "y"], "a folder of images takes none"),
        (["--with", "data=digits"], "sets data itself"),
        (["--stepz", "1"], "did you mean --steps"),
        ([], "expected two or more different names"),
    ],
)
def test_bad_arguments_write_nothing(tmp_path, capsys, flags, message):
    picture(tmp_path / "photos" / "a.png")
    with pytest.raises(SystemExit, match="2"):
        select(tmp_path / "photos", *flags)
    assert message in capsys.readouterr().err
    assert not (tmp_path / "work").exists()
