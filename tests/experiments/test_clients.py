"""The command that shows who has what."""

import codecs
import csv

import numpy as np
import pytest
from PIL import Image

from jaxdist import pictures
from jaxdist.cli import clients
from jaxdist.data import digits
from jaxdist.federated import class_counts, divide


def run(capsys, *argv):
    clients.main(list(map(str, argv)))
    return capsys.readouterr().out


@pytest.mark.slow
def test_a_partition_is_shown_and_written(tmp_path, capsys):
    spec, out = "dirichlet_label(alpha=0.1)", tmp_path / "a" / "b"
    said = run(capsys, "--config", "digits", "--partition", spec, "--clients", 30, "--out", out)
    source = digits().train
    counts = class_counts(divide(spec, source, 30, 0), source.labels)
    assert "1,437 examples of 10 classes (label)" in said
    assert f"{spec}: 30 clients of 47 to 47 examples (median 47) and 2 to 6 classes" in said
    assert "; 27 examples of no client" in said
    rows = [line.split() for line in said.splitlines() if line.strip()[:1].isdigit()][1:]
    assert [list(map(int, row)) for row in rows] == [
        [i, 47, int((row > 0).sum()), *row.tolist()] for i, row in enumerate(counts[:20])
    ]
    assert "... and 10 clients more" in said
    with (out / f"{spec}.csv").open() as file:
        header, *lines = csv.reader(file)
    assert header == ["client", "examples", *map(str, range(10))]
    assert [list(map(int, row)) for row in lines] == [
        [i, 47, *row.tolist()] for i, row in enumerate(counts)
    ]
    with Image.open(out / f"{spec}.png") as image:
        assert image.width == round(pictures.WIDTHS["column"] * pictures.DPI)
    assert (out / f"{spec}.pdf").read_bytes().startswith(b"%PDF")
    assert said.splitlines()[-3:] == [str(out / f"{spec}.{end}") for end in ("png", "pdf", "csv")]


def test_the_seed_and_the_data_are_the_configuration_s(capsys):
    argv = ["--config", "digits", "--clients", 5, "--partition", "iid"]
    assert run(capsys, *argv) != run(capsys, *argv, "--seed", 1)
    argv = ["--config", "digits", "--with", "data=digit_heads", "--column", "y/1"]
    said = run(capsys, *argv, "--partition", "natural(column='y/1')", "shards", "--clients", 2)
    assert "natural(column='y/1'): 2 clients of" in said


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["--clients", "3"], "--partition: allowed are names, as shards or iid; none is given"),
        (["--partition", "iid"], "clients=0: allowed are integers from 1"),
        (["--partition", "shard", "--clients", "3"], "did you mean 'shards'?"),
        (["--partition", "shards, iid", "--clients", "3"], "allowed is one name"),
        (["--partition", "iid", "--clients", "3", "4"], "--clients takes one value, 2 are given"),
        (["--partition", "iid", "--client", "3"], "did you mean --clients?"),
        (
            ["--partition", "iid", "--clients", "3", "--rule", "easgd"],
            "--rule easgd: allowed is none",
        ),
        (
            ["--partition", "iid", "--clients", "3", "--column", "z"],
            "column='z': allowed are label",
        ),
        (["--partition", "iid", "--clients", "3", "--out", "s3://a"], "allowed is a local path"),
        (
            ["--partition", "iid", "--clients", "3", "--width", "page"],
            "--width would change nothing",
        ),
        (
            ["--partition", "iid", "--clients", "3", "--steps", "3"],
            "--steps 3 would change nothing",
        ),
        (
            ["--partition", "iid", "--clients", "3", "--with", "model=cnn"],
            "--with model=cnn would change nothing: nothing is trained",
        ),
    ],
)
def test_bad_arguments(argv, message, capsys):
    with pytest.raises(SystemExit) as end:
        clients.main(["--config", "digits", *argv])
    assert end.value.code == 2
    said = capsys.readouterr().err.strip()
    assert message in said
    assert said.count("\n") == 0


def test_names_stay_text_in_a_spreadsheet(tmp_path):
    names = ["=1+1", "@me", "+49", "-0.5 to 1", " =A1", "-1", "a,b", "Zo\u00eb"]
    path = clients._write(tmp_path / "a.csv", np.ones((1, len(names)), int), names)
    assert path.read_bytes().startswith(codecs.BOM_UTF8)
    header, _ = csv.reader(path.read_text("utf-8-sig").splitlines())
    assert header[2:] == ["'=1+1", "'@me", "'+49", "'-0.5 to 1", "' =A1", "-1", "a,b", "Zo\u00eb"]
