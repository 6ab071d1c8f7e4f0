"""Attacks on models whose gradients are NaN, infinite or underflow, and on other pixel ranges."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist.adversarial import Ball, fgsm, objectives, pgd, robust_accuracy
from jaxdist.data import Dataset, TreeSource
from jaxdist.models import Model
from jaxdist.tasks import classification

KEY = jax.random.key(0)
X, Y = np.array([[1.0, 0.0, 0.0]] * 4, np.float32), np.zeros(4, np.int32)
QUICK = {"key": KEY, "steps": 5, "batch": 4, "attacks": ["apgd_ce"]}


def root(x):
    """Class 1 wins once the second pixel exceeds 0.04; the third pixel's derivative is NaN."""
    return jnp.sqrt(x) @ jnp.array([[1.0, 0.0], [0.0, 5.0], [0.0, 0.0]])


@pytest.mark.slow
def test_a_square_root_of_black_pixels_is_not_robust():
    for norm in ("linf", "l2"):
        ball = Ball(0.1, norm)
        found = pgd(root, X, Y, ball=ball, start="center")
        assert (ball.distance(found, X) <= 0.1 + 1e-6).all()
        assert root(found).argmax(-1).tolist() == [1] * 4
    assert robust_accuracy(root, X, Y, ball=Ball(0.1), **QUICK)[:2] == (1.0, 0.0)


def test_nan_logits_are_wrong_even_for_class_0():
    found = robust_accuracy(lambda x: jnp.nan * x, X, Y, ball=Ball(0.1), **QUICK)
    assert found[:2] == (0.0, 0.0)
    with pytest.raises(ValueError, match="is empty"):
        robust_accuracy(root, X[:0], Y[:0], ball=Ball(0.1), **QUICK)


@pytest.mark.slow
def test_an_image_without_any_gradient_is_not_robust():
    scores = lambda x: x + jnp.linalg.norm(0 * x, axis=1, keepdims=True)
    with pytest.warns(RuntimeWarning, match="could not be attacked"):
        assert robust_accuracy(scores, X, Y, ball=Ball(0.1), **QUICK)[:2] == (1.0, 0.0)


def test_an_l2_step_has_its_length_at_any_size_of_gradient():
    gradients = jnp.array([[3e-30, 4e-30], [3e30, 4e30], [0.0, 0.0], [jnp.nan, -jnp.inf]])
    found = jax.jit(Ball(1.0, "l2").step)(jnp.zeros((4, 2)), gradients, 1.0)
    expected = [[0.6, 0.8], [0.6, 0.8], [0, 0], [0.5**0.5, -(0.5**0.5)]]
    np.testing.assert_allclose(found, expected, rtol=1e-6)


def test_a_saturated_softmax_does_not_stop_an_attack():
    attack = jax.jit(lambda x: fgsm(lambda x: 1000 * x, x, Y[:1], ball=Ball(0.1)))
    np.testing.assert_allclose(attack(jnp.array([[0.6, 0.45]])), [[0.5, 0.55]], rtol=1e-6)


def test_small_steps_add_up_on_bfloat16_images():
    attack = lambda x: pgd(lambda x: x, x, Y[:1], ball=Ball(1 / 64), steps=50, start="center")
    found = jax.jit(attack)(jnp.full((1, 2), 0.75, jnp.bfloat16))
    assert found.dtype == jnp.bfloat16
    assert found.tolist() == [[0.75 - 1 / 64, 0.75 + 1 / 64]]


@pytest.mark.parametrize(
    ("low", "high", "described"),
    [(0, 1, {}), (-2, 3, {}), (0, 1, {"mean": (0.0,) * 4, "std": (1.0,) * 4, "scale": 1.0})],
)
def test_epsilon_is_a_share_of_the_pixel_range(low, high, described):
    """The second logit is the mean pixel, so the attack adds epsilon wherever there is room."""
    x = np.full((1, 2, 3, 4), (low + high) / 2, np.float32)
    x[0, 0, 0, :2] = low, high
    logits = lambda x: x.mean((1, 2, 3))[:, None] * jnp.array([[0.0, 1.0]])
    source = TreeSource((x, Y[:1]))
    dataset = Dataset(source, source, x.shape[1:], 2, **described)
    plain = classification(Model(None, lambda p, s, x, *_: (logits(x), s)), dataset)
    loss = jax.jit(objectives.pgd(plain, epsilon=0.1, steps=1).loss)
    for given in (x, np.where(x == high, 2 * high, x)):  # a pixel out of range is not clipped
        worst = given + 0.1 * (high - low) * (x < high)
        found, _ = loss({}, {}, (given, Y[:1]), KEY)
        np.testing.assert_allclose(found, np.logaddexp(0, worst.mean()), rtol=1e-5)
