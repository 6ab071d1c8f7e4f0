"""Attacks against numpy float64, and closed forms of linear models."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist.adversarial import Ball, apgd, fgsm, pgd, robust_accuracy
from tests.oracles import vision as oracle

KEY = jax.random.key(0)
RNG = np.random.default_rng(1)
NET = oracle.Net(5, 4, seed=3)
X, Y = RNG.uniform(size=(6, 5)), RNG.integers(0, 4, 6)
W, POINT = np.array([[1.0, -2.0, 0.5], [0.0, 1.0, 1.0]]), np.array([[0.5, 0.2, 0.9]])
NORMS = {"linf": 0.1, "l2": 0.3}
LOSSES = ("cross_entropy", "margin", "dlr")


def tanh(x):
    return jnp.tanh(x @ NET.U.T) @ NET.V.T


@pytest.mark.parametrize("norm", NORMS)
def test_balls(norm):
    ball = Ball(0.3, norm)
    center = jnp.asarray(RNG.uniform(size=(200, 7)), jnp.float32)
    far = center + jnp.asarray(RNG.normal(size=center.shape), jnp.float32)
    for x in (ball.random(KEY, center), ball.project(far, center)):
        assert ball.distance(x, center).max() <= 0.3 + 1e-6
        assert ((x >= 0) & (x <= 1)).all()
        np.testing.assert_allclose(ball.project(x, center), x, atol=1e-6)
    assert ball.distance(ball.random(KEY, center), center).max() > 0.25
    np.testing.assert_allclose(  # a step has its size in the norm
        ball.distance(ball.step(center, far, 0.1), center), 0.1, rtol=1e-4
    )


@pytest.mark.slow
@pytest.mark.parametrize("norm", NORMS)
def test_the_path_of_pgd(norm):
    radius = NORMS[norm]
    with jax.enable_x64(True):
        x, options = jnp.asarray(X), {"ball": Ball(radius, norm), "steps": 4, "keep_path": True}
        for loss in LOSSES:
            found = pgd(tanh, x, Y, loss=loss, key=KEY, **options)
            given = NET, X, np.asarray(found[0]), Y, loss, norm, radius, 4, 2.5 * radius / 4
            # dlr is constant where the label is third: its gradient there is what rounding leaves
            third = np.argsort(-np.asarray(tanh(found[:-1])))[..., 2] == Y[None]
            defined = ~third.any(0) | (loss != "dlr") | (norm == "linf")
            assert defined.sum() >= 3
            paths = (np.asarray(path)[:, defined] for path in (found, oracle.pgd(*given)))
            np.testing.assert_allclose(*paths, rtol=1e-9, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("norm", NORMS)
def test_apgd(norm):
    radius, steps = NORMS[norm], 20
    ball = Ball(radius, norm)
    with jax.enable_x64(True):
        x = jnp.asarray(X)
        start = np.asarray(ball.random(KEY, x))
        for loss in LOSSES[:2]:
            found = apgd(tanh, x, Y, ball=ball, key=KEY, steps=steps, loss=loss)
            for i in range(len(X)):
                given = NET, X[i : i + 1], start[i : i + 1], Y[i : i + 1]
                wanted = oracle.apgd(*given, loss, norm, radius, steps, 0.75)
                np.testing.assert_allclose(found[i], wanted[0], rtol=1e-7, atol=1e-9)


def test_the_worst_images_of_a_linear_model():
    """The margin -0.55 of the first class falls to -1.0 in the cube, and less in the l2 ball."""
    scores, x, y = lambda x: x @ W.T, jnp.asarray(POINT), np.array([0])
    cube = fgsm(scores, x, y, ball=Ball(0.1))
    np.testing.assert_allclose(cube, [[0.4, 0.3, 1.0]], atol=1e-6)
    round_ball = pgd(scores, x, y, ball=Ball(0.1, "l2"), start="center")
    np.testing.assert_allclose(round_ball, [[0.468765, 0.293704, 0.915617]], atol=1e-6)
    margins = [(z @ (W[0] - W[1])).item() for z in (POINT, cube, round_ball)]
    np.testing.assert_allclose(margins, [-0.55, -1.0, -0.870156], atol=1e-5)
    reached = pgd(scores, x, np.array([0]), ball=Ball(0.1), start="center", targeted=True)
    np.testing.assert_allclose(reached, [[0.6, 0.1, 0.8]], atol=1e-6)


@pytest.mark.slow
def test_robust_accuracy_of_a_linear_model():
    """An example is robust if its margin at the worst corner of the cube is above 0."""
    x = RNG.uniform(size=(50, 3)).astype(np.float32)
    y = (x @ W.T).argmax(1)
    y[:5] = 1 - y[:5]
    sides = np.where(y == 0, 1, -1)[:, None] * (W[0] - W[1])[None]
    worst = np.clip(x - 0.1 * np.sign(sides), 0, 1)
    wanted = ((worst * sides).sum(1) > 0).mean()
    found = robust_accuracy(lambda x: x @ W.T, x, y, ball=Ball(0.1), key=KEY, steps=9, batch=16)
    assert found.clean == pytest.approx(0.9)
    assert 0 < found.robust < 0.9
    assert found.robust == pytest.approx(wanted)
    assert [*found.attacks] == ["apgd_ce", "apgd_margin"]
    given = {"ball": Ball(0.1), "key": KEY, "steps": 9, "batch": 16, "all_devices": True}
    assert robust_accuracy(lambda x: x @ W.T, x, y, **given) == found


@pytest.mark.parametrize("attack", [pgd, apgd, robust_accuracy])
def test_pixels_of_bytes_are_refused(attack):
    """Clipped to [0, 1] they would all be white."""
    for x in (np.array([[0, 60, 200]], np.uint8), jnp.array([[0.0, 60.0, 200.0]])):
        with pytest.raises(
            ValueError, match=r"x has pixels in \[0\S*, 200\S*\]: allowed are \[0.0, 1"
        ):
            attack(lambda x: x @ W.T, x, np.array([0]), ball=Ball(0.1), key=KEY)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"ball": (0.0,)}, "radius=0.0: allowed are finite numbers above 0"),
        ({"ball": (0.1, "l1")}, "norm='l1'"),
        ({"ball": (0.1, "l2", 1.0, 1.0)}, "high=1.0"),
        ({"steps": 0}, "steps=0"),
        ({"step_size": -1.0}, "step_size=-1.0"),
        ({"loss": "dlr"}, "K >= 3"),
        ({"loss": "margins"}, "did you mean 'margin'"),
        ({"start": "random"}, "key=None"),
    ],
)
def test_wrong_arguments(options, said):
    given = {"ball": (0.1,), "start": "center"} | options
    of = lambda ball, **given: pgd(
        lambda x: x @ W.T, jnp.asarray(POINT), np.array([0]), ball=Ball(*ball), **given
    )
    with pytest.raises(ValueError, match=said):
        of(**given)
