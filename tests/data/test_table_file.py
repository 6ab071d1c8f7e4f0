"""The table reader: files as spreadsheets save them read back exactly, or the line is named."""

import csv
import gzip
import io
import re
import zipfile

import numpy as np
import pytest

from jaxdist.data import cells, limits
from jaxdist.data.table_file import read_table

WORDS = ["glad", "très triste", "a, b", "x;y", 'say "hi"', '5" nail', "p|q"]
NOTES = [*WORDS, "", "two\nlines", '"\n\n,"']


def saved(rng, damage=None):
    """A random table in a random dialect: its bytes, numbers, words and the line of each row."""
    pick = lambda *options: options[rng.integers(len(options))]
    separator, mark, end = pick(*",;\t|"), pick(*".,"), pick("\n", "\r\n", "\r")
    quoting, trailing = pick(csv.QUOTE_MINIMAL, csv.QUOTE_ALL), pick([], [""])
    numbers = np.round(rng.normal(size=8) * 10.0 ** rng.integers(0, 7, 8), 2)
    words = [pick(*WORDS) for _ in numbers]
    form = pick("{:.2f}", "{:,.2f}", "{:.12e}", " {:+.2f} ")
    swap = str.maketrans(".,", ",.") if mark == "," else {}
    order = rng.permutation(3)
    stream, lines = io.StringIO(), []
    stream.write(pick("", f"sep={separator}\n") + pick("", 'Survey "2020\n\n', "\n"))
    writer = csv.writer(stream, delimiter=separator, quoting=quoting, lineterminator="\n")
    writer.writerow([["Number", "word ", "note"][i] for i in order] + trailing)
    for row, (number, word) in enumerate(zip(numbers, words, strict=True)):
        stream.write(pick("", "", "", "\n", "  \n", separator * 2 + "\n", separator * 5 + "\n"))
        lines.append(stream.getvalue().count("\n") + 1)
        fields = [form.format(number).translate(swap), word + pick("", " "), pick(*NOTES)]
        fields = [fields[i] for i in order] + trailing
        writer.writerow(damage(fields) if damage and row == 5 else fields)
    text = stream.getvalue().removesuffix(pick("", "\n")).replace("\n", end)
    data = text.encode(pick("utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252"))
    return pick(data, gzip.compress(data)), numbers, words, lines


def read(tmp_path, content, key="y", **options):
    file = tmp_path / "t.csv"
    file.write_bytes(content if isinstance(content, bytes) else content.encode())
    return read_table(file, key, **options)


def test_every_dialect_reads_back(tmp_path):
    for seed in range(100):
        data, numbers, words, lines = saved(np.random.default_rng(seed))
        table = read(tmp_path, data, "word")
        names, (codes,) = cells.categories([table], "word")
        assert [names[code] for code in codes] == words, seed
        assert cells.numbers(table, "number").tolist() == numbers.tolist(), seed
        assert table.lines.tolist() == lines, seed


@pytest.mark.parametrize("damage", [lambda row: row[1:], lambda row: ["7", *row]])
def test_a_ragged_row_is_named_in_every_dialect(tmp_path, damage):
    for seed in range(50):
        data, _, _, lines = saved(np.random.default_rng(seed), damage)
        with pytest.raises(ValueError, match=rf"t\.csv:{lines[5]}: expected \d fields"):
            read(tmp_path, data, "word")


@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [
        ("x,y\n1.234,a\n", {}, [1.234]),
        ('x,y\n"1,234",2.5\n', {}, [1234]),
        ('x,y\n1.234,"2,5"\n', {}, [1234]),
        ("x;y\n1.234;2.5\n", {}, [1.234]),
        ("x;y\n1,234;a\n0,500;b\n", {}, [1.234, 0.5]),
        ("x;y\n1.234;a\n", {"decimal": ","}, [1234]),
        ("x;y\n1.234;a\n", {"decimal": "."}, [1.234]),
        ("x;y\n1\xa0234,5;a\n\u22122;b\n", {}, [1234.5, -2]),
        ('x, y\n1, "a, b" \n2, c\n', {}, [1, 2]),
        ("x,y\n1,a,\n2,b,\n", {}, [1, 2]),
        ("x,y,\n1,a\n", {}, [1]),
        ("# x,y\n1,a\n", {}, [1]),
        ("1,a\n2,b\n", {"names": ("x", "y")}, [1, 2]),
        ("x,y\nNA,a\n,b\n#DIV/0!,c\n", {}, [np.nan] * 3),
    ],
)
def test_numbers(tmp_path, text, options, expected):
    np.testing.assert_array_equal(cells.numbers(read(tmp_path, text, **options), "x"), expected)


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("x;y\n7;a\n1.234;a\n", "t.csv:3: x='1.234': the mark may separate decimals or thousands"),
        ('x,y\n"1,234",a\n', "t.csv:2: x='1,234': the mark may separate"),
        ("x;y\n1,5;a\n2.5;a\n", "t.csv:3: x='2.5': expected a number with the decimal mark ','"),
        ("x,y\n1,a\n1_0,a\n", "t.csv:3: x='1_0': expected a number"),
        ("x,y\n1e39,a\n", "t.csv:2: x='1e39': expected finite numbers"),
        ('x,y\n1,a\n2,"b\n3,c\n', "t.csv:3: the quote that opens"),
        ('x,y\n1,"a\n2,"b"\n', "t.csv:2: the quote that opens"),
        ("x,y\n1,a,\n2,5,b\n", "t.csv:3: 'b' is beyond the 2 columns"),
        ("x,y\n1,a\nTotal,1\n", "t.csv:3: 'Total' looks like a row of totals"),
        ("1,2\nx,y\n3,4\n", "t.csv:1: a row of data stands above the header"),
        ("x,x,y\n1,2,a\n", "has 2 columns named 'x'"),
        ("Title\nx;z\n1;2\n", "has no column 'y'; found x, z"),
        ("x,y\n\n", "has no rows"),
        ("x,y", "has no rows"),
        ("", "is empty"),
        ("x,y\n1,é\n".encode() + b"2,\xe9\n", "t.csv:3: byte 0xe9 is not valid utf-8"),
        ("x,y\n1,a\0\n", "t.csv:2: found a NUL byte"),
        (gzip.compress(b"x,y\n1,a\n", mtime=0)[:-4], "is damaged"),
        (b"PAR1\x15\x00 cut off", "cannot be read as Parquet"),
        (b"\x93NUMPY", "save the table as CSV"),
    ],
)
def test_errors_name_the_line_and_the_cause(tmp_path, content, said):
    with pytest.raises(ValueError, match=re.escape(said)):
        cells.numbers(read(tmp_path, content), "x")


def labels(tmp_path, *values):
    table = read(tmp_path, "x,y\n" + "".join(f"0,{value}\n" for value in values))
    names, (codes,) = cells.categories([table], "y")
    return names, codes.tolist()


def test_insignificant_differences_make_one_category(tmp_path):
    assert labels(tmp_path, "glad", " glad ", "NA", "None") == (["None", "glad"], [1, 1, -1, 0])
    assert labels(tmp_path, "1", "1.0", "1.000e+00", "007") == (["007", "1"], [1, 1, 1, 0])
    assert labels(tmp_path, "\xe9", "e\u0301") == (["\xe9"], [0, 0])


@pytest.mark.parametrize("pair", [("glad", "Glad"), ("1", "01"), ("1.1", "1.10"), ("1", "1.000")])
def test_differences_that_may_be_significant_are_errors(tmp_path, pair):
    with pytest.raises(ValueError, match=rf"t\.csv:3: .* spelling of '{pair[0]}' \(.*t\.csv:2\)"):
        labels(tmp_path, *pair)


def test_stray_quotes_that_join_rows_are_reported(tmp_path, caplog):
    table = read(tmp_path, 'x,y\n1,a\n2,"\n3,b\n4,"\n')
    assert "t.csv:3: a quoted field spans lines that look like rows" in caplog.text
    with pytest.raises(ValueError, match=r"t\.csv:3: .* a stray quote"):
        cells.categories([table], "y")


def test_encodings_that_cannot_be_detected(tmp_path, caplog):
    data = "x,y\n1,рад\n".encode("cp1251")
    assert cells.texts(read(tmp_path, data, encoding="cp1251"), "y") == ["рад"]
    assert not caplog.text
    read(tmp_path, data)
    assert "is read as Windows-1252" in caplog.text


def test_a_workbook_is_named_as_one(tmp_path):
    with zipfile.ZipFile(tmp_path / "t.xlsx", "w") as archive:
        archive.writestr("[Content_Types].xml", "<Types/>")
    with pytest.raises(ValueError, match=r"is an Excel .* save the table as CSV"):
        read_table(tmp_path / "t.xlsx", "y")


def test_the_size_limit_applies_after_decompression(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "memory", lambda: 10_000)
    with pytest.raises(ValueError, match=r"first 4,004 bytes of .*t\.csv needs"):
        read(tmp_path, gzip.compress(b"x,y\n" + b"1,a\n" * 1000))
