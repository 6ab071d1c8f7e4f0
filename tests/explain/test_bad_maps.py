"""Maps that are NaN, blank or in low precision, and images in other ranges than [0, 1]."""

import types

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist import explain, tasks
from jaxdist.data import Dataset, TreeSource
from jaxdist.models import Model

KEY, LABEL = jax.random.key(0), np.zeros(1, np.int32)
total = lambda x: x.sum((1, 2, 3))[:, None] * jnp.array([[1, -1]], x.dtype)


def test_nan_blank_and_sparse_maps_do_not_agree():
    spike = np.eye(63, dtype=np.float32)
    a = np.stack([np.full(63, np.nan), np.full(63, 0.1), spike[40], spike[40]])
    b = np.concatenate([a[:3], spike[50:51]])
    compare = lambda a, b: (
        explain.top_overlap(a, b, 0.25),
        explain.pearson(a, b),
        explain.top_mass(np.ones((4, 63)), a, 0.25),
    )
    overlap, correlation, mass = jax.jit(compare)(a, b)
    np.testing.assert_array_equal(overlap, [np.nan, 0, 1, 0])
    np.testing.assert_allclose(correlation, [np.nan, 0, 1, -1 / 62], rtol=1e-5)
    np.testing.assert_allclose(mass, [np.nan, 0, 1 / 63, 1 / 63], rtol=1e-5)


@pytest.mark.slow
def test_an_audit_puts_nan_first_and_never_counts_it_as_right():
    view = explain.View(lambda x: total(jnp.sqrt(0.7 - x)))
    x = np.linspace(0.1, 0.5, 4, dtype=np.float32).reshape(1, 2, 2, 1)
    triggers = {"mild": np.full((2, 2, 1), 0.01), "nan": np.full((2, 2, 1), 0.3)}
    first, second = explain.audit(explain.gradient(), view, x, LABEL, triggers, fraction=0.5)
    assert (first.trigger, first.accuracy_stamped, first.agreement) == ("nan", 0, 0)
    assert (second.accuracy_stamped, second.agreement) == (1, 1)
    with pytest.raises(ValueError, match="derivative 0 or NaN"):
        explain.search(explain.gradient(), view, x + 0.4, LABEL, epsilon=0.01, steps=1)


@pytest.mark.parametrize(
    "explainer", [explain.smooth_grad(samples=600), explain.integrated_gradients(steps=600)]
)
def test_sums_of_bfloat16_gradients_do_not_stall_at_256(explainer):
    of = jax.jit(lambda x: explainer(explain.View(total), x, LABEL, key=KEY))
    np.testing.assert_allclose(of(jnp.ones((1, 1, 2, 1), jnp.bfloat16)), 1, rtol=1e-6)


def test_normalised_images_are_not_clipped_to_the_unit_interval():
    x = np.array([-2.0, 3.0], np.float32).reshape(1, 1, 2, 1)
    np.testing.assert_array_equal(explain.stamp(x, np.zeros_like(x[0])), x)
    view, smooth = explain.View(lambda x: total(x**2)), explain.smooth_grad(samples=2, scale=1e-6)
    found = jax.jit(lambda x: smooth(view, x, LABEL, key=KEY))(x)
    np.testing.assert_allclose(found, [[[4, 6]]], rtol=1e-4)


def test_the_view_of_a_run_takes_pixels_in_the_unit_interval():
    x = np.array([-1.0, 3.0], np.float32).reshape(1, 1, 2, 1)
    source = TreeSource((x, LABEL))
    dataset = Dataset(source, source, (1, 2, 1), 2, (1.0,), (2.0,), scale=1.0)
    apply = lambda params, state, x, *_: (params * x.reshape(1, 2), state)
    task = tasks.classification(Model(None, apply, stages=lambda p, s, x: (x,)), dataset)
    run = types.SimpleNamespace(dataset=dataset)
    loaded = types.SimpleNamespace(task=task, run=run, point=lambda which: (which, {}))
    unit, view = (x + 1) / 4, explain.view_of(loaded, 3)
    assert view.scores(unit).tolist() == [[-3, 3]]
    assert view.stages(unit)[0].ravel().tolist() == [-1, 1]
    assert explain.view_of(loaded, 1, pixel_range=(1, 5)).scores(unit).tolist() == [[0, 2]]
    loaded.task = task._replace(predict=lambda params, state, batch: batch[0].reshape(1, 2))
    assert explain.view_of(loaded).scores(unit).tolist() == [[-1, 3]]
