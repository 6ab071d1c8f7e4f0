"""Divergence, dropout, inputs other than 8-bit pixels, and what identifies a run."""

import dataclasses
import functools
import importlib

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import continual, models
from jaxdist.continual import fingerprints, identity, saved
from jaxdist.continual.generative import Generator, autoencoder
from jaxdist.continual.methods import Batch, generated
from jaxdist.continual.single import Single
from jaxdist.continual.stream import has_pixels
from jaxdist.data import Dataset, TreeSource
from tests.continual import problems

RNG = np.random.default_rng(0)
PIXELS = RNG.integers(0, 256, (8, 3, 3, 1), np.uint8)


def dataset(x, **fields):
    source = TreeSource((x, y := np.arange(len(x)) % 4), y)
    return Dataset(source, source, x.shape[1:], 4, **fields)


def network(model, stream):
    return Single(model, *[None] * 6).network(stream, 1)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:in one step the penalty")
def test_a_diverged_seed_has_no_accuracy_and_keeps_its_saved_parameters(tmp_path, monkeypatch):
    """The penalty begins to act in task 1, where the second strength overflows."""
    arguments = problems.linear(), problems.stream(), "l2", problems.OPTIMIZER
    options = {"steps": 4, "batch_size": 3, "strengths": (0.1, 1e30)}
    program = continual.make_program(*arguments, **options, seeds=2)
    module = importlib.import_module("jaxdist.continual.learn")
    monkeypatch.setattr(module, "make_program", lambda *args, **options: program)
    monkeypatch.setattr(module, "describe", lambda *args, **options: None)
    learn = functools.partial(continual.learn, *arguments, **options, seeds=(3, 4))
    file, results = tmp_path / "new" / "file.npz", []
    for given in (None, str(file), file):
        with pytest.warns(UserWarning, match=r"training diverged: seed 4 \(row 1\) in task 1\."):
            results.append(learn(file=given)._replace(seconds=0))
        jax.tree.map(np.testing.assert_array_equal, results[-1][:3], results[0][:3])
        assert np.isnan(results[-1].learners.params["head"]["kernel"][1]).all()
    assert np.isnan(results[0].R).mean(-1).tolist() == [[0, 0, 0], [0, 1, 1]]
    keys = jnp.stack([jax.random.key(3), jax.random.key(4)])
    first = program.train(keys, program.begin(keys)[0], 0)[0].params["head"]["kernel"]
    stored = saved.load(str(file))
    np.testing.assert_array_equal(stored.leaves[1][1], first[1])
    np.testing.assert_array_equal(
        stored.leaves[1][0], results[0].learners.params["head"]["kernel"][0]
    )

    def train(keys, learners, task, *parts):  # now both seeds diverge, in task 1
        params = jax.tree.map(lambda x: x * (np.nan if task else 1), learners.params)
        return program.train(keys, learners._replace(params=params), task, *parts)

    monkeypatch.setattr(module, "make_program", lambda *a, **k: program._replace(train=train))
    with pytest.warns(UserWarning, match="all.npz keeps the last finite parameters"):
        assert np.isnan(learn(file=tmp_path / "all.npz").R[:, 1:]).all()
    done, kernel, *_ = saved.load(tmp_path / "all.npz").leaves
    assert done == 1
    np.testing.assert_array_equal(kernel, first)


def test_nan_outputs_do_not_count_as_class_zero():
    stream = problems.stream()
    x = stream.test_x.copy()
    x[1, 0] = np.nan
    stream = dataclasses.replace(stream, test_x=x, masks=np.ones_like(stream.masks))
    single = Single(problems.linear(), continual.methods.Method(), optax.sgd(1.0), 1, 1, 1, 1)
    _, start = jax.jit(single.begin)(jax.random.key(0), stream)
    assert np.isnan(start).tolist() == [False, True, False]


def test_a_label_that_is_no_class_is_refused():
    y = problems.stream().y.copy()
    y[2, 1] = -2
    stream = dataclasses.replace(problems.stream(), y=y)
    with pytest.raises(ValueError, match=r"stream\.y has the label -2 in task 2"):
        continual.learn(problems.linear(), stream, "sgd", optax.sgd(0.1), steps=1, batch_size=2)


def test_one_nan_loss_does_not_disable_the_detector():
    detector = continual.LossShiftDetector(classes=2, window=4, warmup=2)
    state, accept = detector.init(), jax.jit(detector.accept)
    for loss in (0.5, 0.5, np.nan, 0.5):
        state = accept(state, loss)
    assert jax.jit(detector.fired)(state, 9.0)


@pytest.mark.slow
def test_targets_and_features_have_no_dropout(monkeypatch):
    """Every hidden unit is 1 without dropout, and 0 or 2 with it."""
    stream = continual.split(dataset(np.zeros((8, 2), np.float32)), tasks=2, scenario="domain")
    model = models.mlp((2,), 2, widths=(1,), dropout=0.5)
    head = {"kernel": np.float32([[0, 2]]), "bias": np.float32([1, 0])}
    shapes, _ = jax.eval_shape(model.init, jax.random.key(0))
    params = jax.tree.map(lambda x: np.ones(x.shape, x.dtype), shapes) | {"head": head}
    constant = params | {"head": head | {"kernel": np.zeros((1, 2), np.float32)}}
    batch = Batch(np.zeros((16, 2), np.float32), *np.ones((2, 16), np.int32))
    stub = Generator(None, None, lambda params, num, key: jnp.zeros((num, 2)))
    monkeypatch.setattr(generated, "autoencoder", lambda shape, **options: stub)

    @jax.jit
    def found(stream, key):
        net, derpp = network(model, stream), continual.METHODS["derpp"](capacity=16)
        buffer = derpp.observe(net, params, derpp.init(params, stream), batch, key)
        teacher = generated.Scholar(None, params, stream.masks[0])
        loss = generated.dgr().objective(net, constant, teacher, batch, key)
        return net.below(params, batch.x, None), buffer.examples.logits, loss

    features, logits, loss = found(stream, jax.random.key(0))
    assert features.tolist() == [[1]] * 16
    assert logits.tolist() == [[1, 2]] * 16
    assert loss == pytest.approx(np.log(1 + np.e))  # the teacher says 1 for all, as do the labels


@pytest.mark.slow
def test_a_file_with_the_noisy_targets_of_an_earlier_release_resumes(tmp_path):
    file, model = tmp_path / "file.npz", models.mlp((4,), 6, widths=(2,), dropout=0.5)
    arguments = model, problems.stream(), "derpp(capacity=4)", problems.OPTIMIZER
    learn = functools.partial(continual.learn, *arguments, steps=2, batch_size=3, file=file)
    wanted, leaves = learn(), saved.load(file).leaves
    leaves[-3][..., 1:] *= 1.2  # the losses, from the first step that replays
    saved.write(file, leaves, "of 0.2.0")
    with pytest.warns(UserWarning, match="only its first step could be verified"):
        np.testing.assert_array_equal(learn().seconds, wanted.seconds)


@pytest.mark.parametrize("name", continual.STREAMS)
def test_float_images_reach_the_model_as_bytes_do(name):
    moments = {"mean": (0.5,), "std": (0.25,)}
    both = dataset(PIXELS, **moments), dataset(PIXELS / np.float32(255), scale=1.0, **moments)
    streams = [continual.STREAMS[name](each, tasks=2) for each in both]
    same = models.Model(None, lambda params, state, x, *_: (x, state))
    old, new = (network(same, each).logits(None, each.x[1]) for each in streams)
    np.testing.assert_allclose(new, old, atol=4 / 255 if name == "tinted" else 1e-6)
    assert [has_pixels(each) for each in streams] == [True, True]


def test_a_table_is_standardised_before_it_is_permuted():
    x = np.float32([[990, 0], [1010, 4]] * 4)
    table = dataset(x, mean=(1000.0, 2.0), std=(10.0, 2.0), scale=1.0)
    stream = continual.permuted(table, tasks=3)
    assert stream.mean == ()
    assert stream.x[:, :2].tolist() == [[[-1, -1], [1, 1]]] * 3
    assert not has_pixels(continual.split(table, tasks=2))


@pytest.mark.slow
def test_the_generator_learns_and_draws_on_the_scale_of_the_inputs():
    make = functools.partial(autoencoder, (2,), latent=1, width=2)
    mean, std, x = (1000.0, -3.0), (50.0, 0.1), RNG.random((3, 2), np.float32)
    shapes = jax.eval_shape(make().init, jax.random.key(0))
    params = fingerprints.drawn(shapes, np.random.RandomState(0))

    def loss_and_samples(x, **options):
        made = make(**options)
        both = jax.jit(lambda key: (made.loss(params, x, key), made.draw(params, 3, key)))
        return map(np.asarray, both(jax.random.key(0)))

    loss, samples = loss_and_samples(x, pixels=False)
    found = loss_and_samples(x * std + mean, pixels=False, scale=1.0, mean=mean, std=std)
    np.testing.assert_allclose(next(found), loss, rtol=1e-4)
    np.testing.assert_allclose(next(found), samples * std + mean, rtol=1e-5)
    loss, samples = loss_and_samples(255 * x)
    found = loss_and_samples(x, scale=1.0)
    np.testing.assert_allclose(next(found), loss, rtol=1e-5)
    np.testing.assert_allclose(next(found), samples / 255, rtol=1e-5)


@pytest.mark.slow
def test_the_identity_notices_initialisation_and_scale_but_not_rounding():
    model, stream = problems.linear(), problems.stream()
    describe = lambda model, **fields: identity.describe(
        model, dataclasses.replace(stream, **fields), "sgd", problems.OPTIMIZER, steps=4
    )
    old = describe(model)
    assert not fingerprints.differences(old, describe(model, x=stream.x * np.float32(1 + 3e-7)))
    doubled = model._replace(init=lambda key: jax.tree.map(lambda x: 2 * x, model.init(key)))
    assert sorted(
        fingerprints.differences(old, describe(doubled, scale=1.0, x=stream.x[::-1]))
    ) == [
        "another data set",
        "another initialisation",
        "scale: 255.0 there, 1.0 here",
    ]


def test_one_value_of_a_small_column_changes_the_fingerprint():
    x = RNG.normal(size=(20_000, 2)) * [1e9, 1e-3]
    of = lambda x: fingerprints.combined(fingerprints.of_data(x))
    other = x.copy()
    other[123, 1] += 1e-3
    for changed in (other, 2 * x, x[::-1]):
        assert fingerprints.differences(of(x), of(changed)) == ["another data set"]
    assert not fingerprints.differences(of(x), of(x.astype(np.float32)))


@pytest.mark.parametrize(("dtype", "found"), [(jnp.bfloat16, []), (jnp.float32, ["another model"])])
def test_half_precision_may_round_more(dtype, found):
    probe = jax.jit(lambda x: {"model": x.astype(dtype).astype(jnp.float32)})
    old, new = (fingerprints.combined(fingerprints.probed(probe, x)) for x in np.float32([1, 1.01]))
    assert fingerprints.differences(old, new) == found
