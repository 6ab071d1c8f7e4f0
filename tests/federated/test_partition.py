"""Partitions against plain loops, and what holds for every one of them."""

import dataclasses
import inspect
import re
import zlib

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jaxdist import federated
from jaxdist.config.components import component_type
from jaxdist.data import (
    ArraySource,
    TokenSource,
    TreeSource,
    WithColumns,
    digit_heads,
    digits,
    shards,
)
from jaxdist.federated import PARTITIONS, class_counts, divide, heterogeneity
from tests.oracles import partitions as oracle


def labelled(labels):
    labels = np.asarray(labels)
    return ArraySource(np.zeros((len(labels), 1, 1), np.uint8), labels)


def lists(parts):
    return [part.tolist() for part in parts]


RNG = np.random.default_rng(5)
UNEQUAL = RNG.choice(6, 211, p=[0.4, 0.2, 0.2, 0.1, 0.05, 0.05])  # classes that differ in size
EQUAL = RNG.permutation(np.arange(240) % 6)
OPTIONS = {"feature": {"column": "label"}, "natural": {"column": "label"}}
CLIENTS = {"natural": 0}

# Against the oracles ------------------------------------------------------------------------------


@pytest.mark.parametrize("labels", [UNEQUAL, EQUAL], ids=["unequal", "equal"])
@pytest.mark.parametrize(("clients", "per_client"), [(6, 2), (9, 2), (12, 1), (1, 6), (4, 3)])
def test_shards(labels, clients, per_client):
    for name in ("shards", "class_shards"):
        made = PARTITIONS[name](labelled(labels), clients, 3, per_client=per_client)
        wanted = getattr(oracle, name)(labels.tolist(), clients, 3, per_client)
        assert lists(made) == wanted, name


@pytest.mark.parametrize(
    ("alpha", "minimum", "clients", "redrawn"),
    [(0.5, 1, 5, False), (0.3, 10, 8, True), (0.1, 4, 10, True), (1e4, 15, 10, False)],
)
def test_dirichlet_quantity(alpha, minimum, clients, redrawn):
    options = {"alpha": alpha, "minimum": minimum}
    made = PARTITIONS["dirichlet_quantity"](labelled(UNEQUAL), clients, 7, **options)
    wanted, draws = oracle.dirichlet_quantity(UNEQUAL.tolist(), clients, 7, alpha, minimum)
    assert lists(made) == wanted
    assert (draws > 1) == redrawn


@pytest.mark.parametrize(
    ("alpha", "size", "clients", "is_evened"),
    [(0.5, 10, 5, False), (0.05, 30, 7, True), (1e3, None, 8, False), (0.01, 1, 200, True)],
)
def test_dirichlet_label(alpha, size, clients, is_evened):
    made = PARTITIONS["dirichlet_label"](labelled(UNEQUAL), clients, 7, alpha=alpha, size=size)
    size = size or len(UNEQUAL) // clients
    wanted, evened = oracle.dirichlet_label(UNEQUAL.tolist(), clients, 7, alpha, size)
    assert lists(made) == wanted
    assert (evened > 0) == is_evened


@pytest.mark.parametrize(("scale", "minimum"), [(0.05, 1), (0.5, 7), (4.0, 20)])
def test_quantities(scale, minimum):
    source, num = labelled(UNEQUAL), len(UNEQUAL)
    made = PARTITIONS["quantity"](source, 10, 7, beta=scale, minimum=minimum)
    assert lists(made) == oracle.quantity(num, 10, 7, scale, minimum)
    made = PARTITIONS["lognormal"](source, 10, 7, sigma=scale, minimum=minimum)
    assert lists(made) == oracle.lognormal(num, 10, 7, scale, minimum)


@pytest.mark.parametrize("mixing", [0.0, 0.3, 1.0])
def test_features(mixing):
    x = np.random.default_rng(1).normal(size=(100, 3))
    made = PARTITIONS["feature"](TreeSource((x, x)), 7, 2, column="x/1", mixing=mixing)
    assert lists(made) == oracle.feature(x[:, 1].tolist(), 7, 2, mixing)


# What holds for all -------------------------------------------------------------------------------


@settings(max_examples=40, deadline=None)
@given(data=st.data())
def test_every_example_is_of_one_client(data):
    clients = data.draw(st.integers(1, 9), label="clients")
    minimum = data.draw(st.integers(1, 3), label="minimum")
    num = data.draw(st.integers(clients * 4, 120), label="num")
    labels = data.draw(st.lists(st.integers(0, 4), min_size=num, max_size=num), label="labels")
    seed = data.draw(st.integers(0, 2**31 - 1), label="seed")
    scale = data.draw(st.floats(1e-3, 1e3), label="scale")
    options = {
        "iid": {},
        "shards": {"per_client": data.draw(st.integers(1, 4))},
        "class_shards": {"per_client": len(set(labels))},
        "dirichlet_quantity": {"alpha": scale, "minimum": minimum, "small": "fill"},
        "dirichlet_label": {"alpha": scale},
        "quantity": {"beta": scale, "minimum": minimum},
        "lognormal": {"sigma": min(scale, 100.0), "minimum": minimum},
        "feature": {"column": "label", "mixing": min(scale, 1.0)},
        "natural": {"column": "label"},
    }
    assert [*options] == [*PARTITIONS]
    source = labelled(labels)
    for name, of in options.items():
        if name == "class_shards" and min(np.bincount(labels)[np.unique(labels)]) < clients:
            continue
        asked = CLIENTS.get(name, clients)
        parts = PARTITIONS[name](source, asked, seed, **of)
        assert len(parts) == (asked or len(set(labels)))
        everyone = np.concatenate(parts)
        left = num % clients if name == "dirichlet_label" else 0
        assert len(everyone) == len({*everyone.tolist()}) == num - left, name
        assert {*everyone.tolist()} <= {*range(num)}
        assert min(map(len, parts)) >= of.get("minimum", 1)
        assert {part.dtype for part in parts} == {np.dtype(np.int64)}
        assert all((np.diff(part) > 0).all() for part in parts)
        assert lists(PARTITIONS[name](source, asked, seed, **of)) == lists(parts)


GOLDEN = {
    "iid": 122929535,
    "shards": 3195107038,
    "class_shards": 358103593,
    "dirichlet_quantity": 242470666,
    "dirichlet_label": 1006763169,
    "quantity": 741602801,
    "lognormal": 4128913033,
    "feature": 123230375,
    "natural": 587159016,
}


@pytest.mark.parametrize("name", PARTITIONS)
def test_partitions_of_the_digits_do_not_change(name):
    parts = PARTITIONS[name](digits().train, CLIENTS.get(name, 30), 0, **OPTIONS.get(name, {}))
    joined = b"|".join(part.astype("<i8").tobytes() for part in parts)
    assert zlib.crc32(joined) == GOLDEN[name]


def test_the_seed_decides():
    random = {*PARTITIONS} - {"natural", "feature"}
    for name in random:
        one, other = (PARTITIONS[name](labelled(EQUAL), 6, seed) for seed in (1, 2))
        assert lists(one) != lists(other), name
    mixed = [
        PARTITIONS["feature"](labelled(EQUAL), 6, s, column="label", mixing=0.5) for s in (1, 2)
    ]
    assert lists(mixed[0]) != lists(mixed[1])


class Unread(ArraySource):
    """Its images must not be read: no more than the first, to see what a batch is."""

    def __getitem__(self, indices):
        assert indices.tolist() == [0]
        return super().__getitem__(indices)


def test_images_are_not_read():
    source = Unread(np.zeros((len(EQUAL), 1, 1), np.uint8), EQUAL)
    for name in PARTITIONS:
        PARTITIONS[name](source, 6, 0, **OPTIONS.get(name, {}))


# What makes each of them --------------------------------------------------------------------------


def test_clients_of_shards_have_few_classes_and_equal_sizes():
    for name in ("shards", "class_shards"):
        counts = class_counts(PARTITIONS[name](labelled(EQUAL), 12, 0), EQUAL)
        assert set(counts.sum(1)) == {20}
        assert (counts > 0).sum(1).max() == 2
    counts = class_counts(PARTITIONS["class_shards"](labelled(UNEQUAL), 12, 0), UNEQUAL)
    assert (counts > 0).sum(1).max() == 2


def test_a_test_set_is_divided_by_the_same_classes():
    made = [
        class_counts(PARTITIONS["class_shards"](part, 30, 4), part.labels) > 0
        for part in (digits().train, digits().test)
    ]
    np.testing.assert_array_equal(*made)


def test_one_dirichlet_differs_in_sizes_the_other_does_not():
    labels = np.arange(3000) % 10
    made = {
        name: class_counts(divide(f"{name}(alpha=0.1)", labelled(labels), 20, 0), labels)
        for name in ("dirichlet_quantity", "dirichlet_label")
    }
    assert np.ptp(made["dirichlet_label"].sum(1)) == 0
    assert made["dirichlet_quantity"].sum(1).max() > 3 * made["dirichlet_quantity"].sum(1).min()
    for counts in made.values():
        assert 0.5 < heterogeneity(counts) < 0.9


@pytest.mark.parametrize("name", ["dirichlet_quantity", "dirichlet_label"])
def test_a_large_alpha_is_as_good_as_iid(name):
    labels = np.arange(3000) % 10
    of = {
        alpha: heterogeneity(
            class_counts(divide(f"{name}(alpha={alpha})", labelled(labels), 10, 0), labels)
        )
        for alpha in (0.1, 1.0, 1e6)
    }
    assert of[0.1] > 0.5 > of[1.0] > 0.15 > of[1e6]


def test_the_first_client_of_dirichlet_label_has_classes_as_dirichlet_says():
    """E[p_c] = 1 / C, Var[p_c] = (1 / C) (1 - 1 / C) / (C alpha + 1), and a little of sampling."""
    labels, alpha, size = np.repeat(np.arange(4), 2000), 0.5, 1000
    source, spec = labelled(labels), f"dirichlet_label(alpha={alpha}, size={size})"
    first = [divide(spec, source, 1, seed)[0] for seed in range(300)]
    share = np.array([np.bincount(labels[part], minlength=4) for part in first]) / size
    variance = 0.25 * 0.75 / (4 * alpha + 1)
    assert share.mean(0) == pytest.approx(np.full(4, 0.25), abs=4 * np.sqrt(variance / 300))
    assert share.var(0) == pytest.approx(np.full(4, variance), rel=0.25)


def test_filled_up_is_as_the_shards_of_workers():
    source = digits().train
    made = divide("dirichlet_quantity(alpha=0.1, minimum=16, small='fill')", source, 30, 5)
    wanted = shards.dirichlet(source, 30, 5, alpha=0.1, minimum=16)
    assert lists(made) == lists(wanted)
    assert lists(divide("iid", source, 30, 5)) == lists(shards.iid(source, 30, 5))


def test_by_a_column():
    heads = digit_heads().train
    by_parity = divide("natural(column='y/1')", heads, 2, 0)
    assert [set(heads[part][1][:, 1].tolist()) for part in by_parity] == [{0}, {1}]
    counts = class_counts(
        divide("shards(column='y/1')", heads, 4, 0), heads[np.arange(1437)][1][:, 1]
    )
    assert (counts > 0).sum(1).tolist() != [2, 2, 2, 2]
    named = WithColumns(heads, {"writer": np.array(["b", "a", "c"])[np.arange(1437) % 3]})
    assert lists(divide("natural(column='writer')", named, 0, 0)) == [
        [*range(start, 1437, 3)] for start in (1, 0, 2)
    ]
    skewed = divide("dirichlet_label(alpha=0.1, column='writer')", named, 5, 0)
    assert heterogeneity(class_counts(skewed, named.columns["writer"])) > 0.2


def test_small_natural_clients_are_left_out():
    source = WithColumns(labelled(EQUAL), {"client": np.minimum(np.arange(240), 3)})
    assert [*map(len, divide("natural", source, 0, 0))] == [1, 1, 1, 237]
    assert lists(divide("natural(minimum=2)", source, 1, 0)) == [[*range(3, 240)]]


# Bad input ----------------------------------------------------------------------------------------

TOKENS = TokenSource(np.zeros((9, 3), np.uint8))
TABLE = TreeSource({"age": np.arange(9.0), "place": np.zeros((9, 12))})


@pytest.mark.parametrize(
    ("spec", "source", "clients", "message"),
    [
        ("iid", EQUAL, 0, "clients=0: allowed are integers from 1"),
        (
            "iid",
            EQUAL,
            241,
            "clients=241 with minimum=1 need 241 examples: allowed are at most the 240",
        ),
        ("shards(per_client=0)", EQUAL, 3, "per_client=0: allowed are integers from 1"),
        ("shards(per_client=121)", EQUAL, 2, "clients=2 with per_client=121 need 242 examples"),
        ("class_shards", EQUAL, 7, "are 14 shards: allowed are multiples of the 6 classes"),
        (
            "class_shards(per_client=6)",
            UNEQUAL,
            12,
            r"cut each class into 12 shards: allowed are at most \d+, the examples of class [45]",
        ),
        ("dirichlet_quantity(alpha=0)", EQUAL, 3, "alpha=0: allowed are finite numbers above 0"),
        ("dirichlet_quantity(minimum=0)", EQUAL, 3, "minimum=0: allowed are integers from 1"),
        ("dirichlet_quantity(minimum=81)", EQUAL, 3, "clients=3 with minimum=81 need 243"),
        (
            "dirichlet_quantity(minimum=12)",
            np.zeros(60, int),
            5,
            "minimum=12: of 1000 draws .* the best [0-9]+: allowed are a smaller minimum",
        ),
        (
            "dirichlet_quantity(small='drop')",
            EQUAL,
            3,
            "small='drop': allowed are 'redraw', 'fill'",
        ),
        ("dirichlet_label(alpha=-1)", EQUAL, 3, "alpha=-1: allowed are finite numbers above 0"),
        ("dirichlet_label(size=0)", EQUAL, 3, "size=0: allowed are integers from 1"),
        (
            "dirichlet_label(size=81)",
            EQUAL,
            3,
            "size=81: allowed are 1 to 80, as 3 clients share 240 examples",
        ),
        ("quantity(beta=0.0)", EQUAL, 3, "beta=0.0: allowed are finite numbers above 0"),
        ("quantity(minimum=81)", EQUAL, 3, "clients=3 with minimum=81 need 243"),
        ("lognormal(sigma=-0.5)", EQUAL, 3, "sigma=-0.5: allowed are finite numbers from 0"),
        ("feature", EQUAL, 3, "partition 'feature' needs the option 'column'"),
        (
            "feature(column='label', mixing=2)",
            EQUAL,
            3,
            r"mixing=2: allowed are numbers in \[0, 1\]",
        ),
        ("natural", EQUAL, 3, "column='client': allowed are label, x, y"),
        (
            "natural(column='label')",
            EQUAL,
            3,
            "clients=3: allowed are 6, the values of column 'label' in all, and 0",
        ),
        ("natural(column='label', minimum=41)", EQUAL, 0, "minimum=41: allowed are 1 to 40"),
        (
            "natural(column='x')",
            EQUAL,
            0,
            "column='x' is more than one value an example: allowed are x/0",
        ),
        ("shards", TOKENS, 2, "column='label': this data set has no labels: allowed are x, y"),
        ("shards(column='x/7')", TOKENS, 2, "column='x/7': allowed after 'x' are 0, 1"),
        ("shards(column='age')", TABLE, 2, "column='age' holds float32: allowed are classes"),
        ("feature(column='place')", TABLE, 2, "allowed are place/0, place/1, place/2 ... place/11"),
        ("dirichlet", EQUAL, 2, "unknown partition 'dirichlet'; did you mean 'dirichlet_label'"),
        ("shards(per_clients=2)", EQUAL, 2, "did you mean 'per_client'"),
        ("shards, iid", EQUAL, 2, "partition='shards, iid': allowed is one name"),
    ],
)
def test_bad_partitions(spec, source, clients, message):
    source = labelled(source) if isinstance(source, np.ndarray) else source
    with pytest.raises(ValueError, match=message):
        divide(spec, source, clients, 0)


def test_a_negative_seed_is_refused():
    for name in {*PARTITIONS} - {"natural"}:
        with pytest.raises(ValueError, match="seed=-1: allowed are integers from 0"):
            PARTITIONS[name](labelled(EQUAL), 6, -1, **OPTIONS.get(name, {}))


# The command line, and the features of clients ----------------------------------------------------


@pytest.mark.parametrize("table", [PARTITIONS, federated.FEATURES], ids=["partition", "features"])
def test_options_have_types_and_are_documented(table):
    for name, factory in table.items():
        kind = component_type("partition", name, factory)
        for field in dataclasses.fields(kind):
            assert re.search(rf"^ +{field.name}: ", inspect.getdoc(factory), re.MULTILINE), name


def test_features_are_those_of_the_client():
    train = digits().train
    parts = divide("dirichlet_label(size=40)", train, 30, 0)
    everyone = np.arange(len(train))
    client = federated.clients_of(parts, len(train))
    assert (client == -1).sum() == 1437 - 30 * 40
    images = train[everyone][0]
    for turns in (2, 4):
        turned = federated.feature_skew.apply(f"rotation(turns={turns})", train, parts, 0)
        x, y = turned[everyone]
        for i in everyone[::7]:
            angle = client[i] % turns * 4 // turns if client[i] >= 0 else 0
            np.testing.assert_array_equal(x[i], np.rot90(images[i], angle))
        np.testing.assert_array_equal(y, train.labels)
    np.testing.assert_array_equal(train[everyone][0], images)  # nothing was changed in place


def test_noise_grows_with_the_client_and_is_of_the_example():
    gray = ArraySource(np.full((40, 16, 16), 128, np.uint8), np.arange(40) % 2)
    parts = [np.arange(10), np.arange(10, 20), np.arange(20, 30)]
    noisy = federated.feature_skew.apply("noise(sigma=0.2)", gray, parts, 3)
    x, _ = noisy[np.arange(40)]
    for i, part in enumerate(parts):
        assert x[part].astype(float).std() / 255 == pytest.approx(0.2 * (i + 1) / 3, rel=0.05)
    assert (x[30:] == 128).all()
    np.testing.assert_array_equal(noisy[np.array([25, 3])][0], x[[25, 3]])
    other = federated.feature_skew.apply("noise(sigma=0.2)", gray, parts, 4)
    assert (other[np.arange(30)][0] != x[:30]).any(axis=(1, 2, 3)).all()
    assert len(noisy) == 40
    np.testing.assert_array_equal(noisy.labels, gray.labels)


@pytest.mark.parametrize(
    ("spec", "source", "partition", "message"),
    [
        ("rotation(turns=3)", digits().train, [[0]], "turns=3: allowed are 2, 4"),
        ("noise(sigma=0)", digits().train, [[0]], "sigma=0: allowed are finite numbers above 0"),
        ("noise", TABLE, [[0]], "source holds no images"),
        ("noise", TOKENS, [[0]], "source holds no images"),
        ("noise", digits().train, [[1437]], "partition holds 1437 to 1437: allowed are 0 to 1436"),
        ("noise", digits().train, [[5], [5]], "partition holds 5 twice"),
        (
            "rotation",
            ArraySource(np.zeros((4, 2, 3), np.uint8), np.arange(4)),
            [[0], [1]],
            "allowed with turns=4 are square ones",
        ),
        ("blur", digits().train, [[0]], "unknown feature skew 'blur'"),
        (
            "noise, rotation",
            digits().train,
            [[0]],
            "features='noise, rotation': allowed is one name",
        ),
    ],
)
def test_bad_features(spec, source, partition, message):
    parts = [np.array(part) for part in partition]
    with pytest.raises(ValueError, match=message):
        federated.feature_skew.apply(spec, source, parts, 0)


def skewed(spec, x, **options):
    """The inputs as the second of two clients sees them, which has all but the first."""
    index = np.arange(len(x))
    source = TreeSource((x, index), index)
    seen = federated.feature_skew.apply(spec, source, [index[:1], index[1:]], 0, **options)
    found = seen[index[1:]][0]
    assert found.dtype == x.dtype
    return found


@pytest.mark.parametrize("spec", ["rotation", "noise(sigma=0.3)"])
@pytest.mark.parametrize(
    ("dtype", "white", "scale"),
    [
        (np.float32, 1, None),
        (np.float32, 255, 255),
        (np.int64, 255, None),
        (np.uint16, 65535, 65535),
    ],
)
def test_feature_skew_is_the_same_for_any_pixel_type(spec, dtype, white, scale):
    pixels = digits().train[np.arange(5)][0]
    found = skewed(spec, (pixels * (white / 255)).astype(dtype), scale=scale)
    np.testing.assert_allclose(found * (255 / white), skewed(spec, pixels), atol=0.51)


@pytest.mark.parametrize("shape", [(2, 4000), (2, 40, 100, 1)])
def test_noise_does_not_clip_tables_or_standardised_images(shape):
    x = np.random.default_rng(0).normal(size=shape).astype(np.float32)
    assert (skewed("noise(sigma=0.2)", x) - x[1:]).std() == pytest.approx(0.2, rel=0.05)


def test_rotation_turns_each_frame_of_a_clip_and_refuses_a_table():
    clips = np.arange(24, dtype=np.uint8).reshape(2, 3, 2, 2, 1)
    np.testing.assert_array_equal(skewed("rotation", clips)[0], [np.rot90(f) for f in clips[1]])
    with pytest.raises(ValueError, match=r"rotation needs images .* the inputs are \[4\]"):
        skewed("rotation", np.zeros((2, 4)))
