"""Pictures of partitions, and the numbers in them."""

import numpy as np
import pytest
from PIL import Image

from jaxdist import pictures
from jaxdist.data import digits
from jaxdist.federated import class_counts, classes_of, divide, heterogeneity, plot


def test_counts_are_of_each_client_and_class():
    labels = np.array(["b", "a", "c", "a", "b", "b"])
    partition = [np.array([0, 4]), np.array([1]), np.array([5, 3])]  # nobody has the c
    assert class_counts(partition, labels).tolist() == [[0, 2, 0], [1, 0, 0], [1, 1, 0]]
    source = digits().train
    parts = divide("dirichlet_quantity(alpha=0.3)", source, 20, 1)
    counts = class_counts(parts, source.labels)
    for client, part in enumerate(parts):
        assert counts[client].tolist() == np.bincount(source.labels[part], minlength=10).tolist()
    with pytest.raises(ValueError, match="partition holds 6 to 6: allowed are 0 to 5"):
        class_counts([np.array([6])], labels)


def test_heterogeneity_is_the_mean_distance_from_all_clients_together():
    counts = np.array([[3, 1, 0], [0, 0, 4], [1, 1, 6]])
    whole = [4 / 16, 2 / 16, 10 / 16]
    distances = [
        sum(abs(n / sum(row) - q) for n, q in zip(row, whole, strict=True)) / 2
        for row in counts.tolist()
    ]
    assert heterogeneity(counts) == pytest.approx(sum(distances) / 3, abs=1e-12)
    assert heterogeneity(np.eye(5)) == pytest.approx(0.8)


def test_many_classes_and_real_numbers_are_ranges():
    names, rows = classes_of(np.arange(205) % 101)
    assert len(names) == 10
    assert names[0] == "0 to 10"
    assert names[-1] == "91 to 100"
    assert np.bincount(rows[:101]).tolist() == [11] + [10] * 9
    names, rows = classes_of(np.array([0.5, 0.1, 0.1]))
    assert (names, rows.tolist()) == (["0.1 to 0.1", "0.5 to 0.5"], [1, 0, 0])
    assert classes_of(np.array(["x", "b"]))[0] == ["b", "x"]


def test_a_picture_shows_the_sizes_and_the_shares(tmp_path):
    source = digits().train
    parts = {name: divide(name, source, 30, 0) for name in ("shards", "dirichlet_quantity")}
    figure = plot(parts, source.labels, tmp_path / "clients.v1.png", width="page")
    *panels, bar = figure.axes
    assert [axes.get_title() for axes in panels[::2]] == [*parts]
    assert bar.get_ylabel() == "share of the client's examples"
    for above, below, part in zip(panels[::2], panels[1::2], parts.values(), strict=True):
        counts = class_counts(part, source.labels)
        (stairs,) = above.patches
        np.testing.assert_array_equal(stairs.get_data().values, counts.sum(1))
        (mesh,) = below.collections
        shown = mesh.get_array()
        np.testing.assert_allclose(
            shown.filled(0).reshape(10, 30), (counts / counts.sum(1, keepdims=True)).T
        )
        np.testing.assert_array_equal(shown.mask.reshape(10, 30), counts.T == 0)
        assert above.get_xlim() == below.get_xlim() == (-0.5, 29.5)
    with Image.open(tmp_path / "clients.v1.png") as image:
        assert image.width == round(pictures.WIDTHS["page"] * pictures.DPI)
    assert (tmp_path / "clients.v1.pdf").read_bytes().startswith(b"%PDF")


def test_one_partition_fits_a_column(tmp_path):
    """Its folder is created, and names are not read as mathematics."""
    path = tmp_path / "new" / "clients.png"
    figure = plot({"$x_$": [np.arange(2)]}, np.array(["$a^$", "b"]), str(path))
    assert path.is_file()
    assert len(figure.axes) == 3
    assert figure.get_figwidth() == pictures.WIDTHS["column"]


def test_nothing_to_draw_is_refused():
    for nothing in ({}, [], {"iid": []}):
        with pytest.raises(ValueError, match="partitions is empty: allowed are one or more"):
            plot(nothing, np.arange(3))
    with pytest.raises(ValueError, match="width='wide': allowed are 'column', 'page'"):
        plot([np.arange(3)], np.arange(3), width="wide")
