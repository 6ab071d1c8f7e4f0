"""Methods that are compared have the same budget of tuning, and never see a test example for it."""

import dataclasses
import functools
import json

import chex
import jax
import numpy as np
import pytest

from experiments.studies.common.trainings import make_learn
from experiments.studies.noise import run as noise
from experiments.studies.symmetry import run as symmetry
from experiments.studies.tuned import clock, flatness, trials, weights
from experiments.studies.tuned import run as tuned
from experiments.studies.tuned.grids import GRIDS
from jaxdist import recipes, topology
from jaxdist.config import Clock, build
from jaxdist.training import load, train


@pytest.mark.slow
@pytest.mark.parametrize("name", GRIDS)
def test_every_method_may_choose_from_as_many_settings(name):
    grid = GRIDS[name]
    (number,) = {len(given) for given in grid.methods.values()}
    for alike in grid.alike.values():
        for given in grid.methods.values():
            assert len({*map(tuned.shown, given)}) == number
            made = [trials.configuration(grid.config, {**alike, **g}) for g in given]
            assert (made[0].learning_rate < made[-1].learning_rate) == (number > 1)
            trials.configuration("imagenet", {**alike, **given[-1]})


def test_the_best_setting_on_held_out_examples_is_trained_with_every_seed(tmp_path, monkeypatch):
    made = []

    def trial(given, seed, validation=False):
        """Rates over 4 diverge; 2 and 4 end alike, and 4 is there earlier."""
        made.append((validation, seed, rate := given["rate"]))
        mean = np.array([rate / 10, min(rate, 2) * 0.3]) * (np.nan if rate > 4 else 1)
        return trials.Tested(np.array([1, 2]), mean, np.outer(np.arange(1, 9) / 8, mean))

    monkeypatch.setattr(tuned, "in_memory", lambda name, points: trial)
    words = ["graph", "--seeds", "3", "4", "--workdir", str(tmp_path)]
    tuned.main(words)
    of_a_method = made[:20]
    assert {seed for held_out, seed, _ in of_a_method if held_out} == {*tuned.TUNING}
    assert [each for each in of_a_method if not each[0]] == [(False, 3, 4), (False, 4, 4)]
    found = json.loads((tmp_path / "graph.json").read_text())["few classes, D-PSGD"]
    names = "accuracy", "over the run", "worst worker", "worker with one neighbour"
    assert [found[name][0] for name in names] == pytest.approx([0.6, 0.5, 0.5 / 8, 2.5 / 8])
    tuned.main(words)
    assert len(made) == 20 * len(GRIDS["graph"].methods)  # nothing is trained twice


def test_the_worker_that_is_watched_has_one_neighbour():
    (graph,), (worker,) = topology.make("al_dsgd(graph=1)", 8), GRIDS["graph"].watched.values()
    assert np.count_nonzero(graph.matrix[worker]) == 2


@pytest.mark.slow
def test_a_trial_by_the_trainer_is_one_in_memory(tmp_path):
    given = {"rule": "local_sgd(period=3)", "steps": 20, "rate": 2}
    ways = trials.in_memory("small_digits", 2), trials.by_trainer("small_digits", tmp_path, 2)
    chex.assert_trees_all_close(*(trial(given, 1, True) for trial in ways), atol=1e-6)


def test_a_noisy_worker_has_a_quarter_of_its_examples():
    rows = weights.quartered(np.arange(16).reshape(2, 1, 8))
    assert rows[:, 0].tolist() == [[*range(8)], [8] * 4 + [12] * 4]


def test_a_period_is_that_of_rules_that_have_one():
    rules = {
        rule: trials.configuration("small_digits", {"rule": rule, "period": 64}).rule.options()
        for rule in ("easgd", "mgrawa(strength=0.5)", "average_gradients")
    }
    assert [of.get("period") for of in rules.values()] == [64, 64, None]
    assert rules["mgrawa(strength=0.5)"]["strength"] == 0.5


def test_sharpness_is_compared_at_a_loss_that_runs_come_to():
    """A trace of 100 times the loss, and one of 10, whose run does not come as far."""
    near, far = np.array([1.0, 0.1, 0.01]), np.array([1.0, 0.3, 0.1])
    found = flatness.scores({"a": np.array([[near, 100 * near]]), "b": np.array([[far, 10 * far]])})
    assert [of["log10 of the trace"][0] for of in found.values()] == pytest.approx([0, 0])
    (equal,) = found["a"]["log10 of the trace at equal loss"]
    assert equal == pytest.approx(np.log10(100 * flatness.LOSS))
    assert [*found["b"]] == ["log10 of the trace"]


def test_each_clock_has_the_setting_that_is_the_fastest_there(monkeypatch):
    """One needs 10 steps of 1 or 9 s, the other 30 of 2 s; a third never gets there."""
    needed, seconds = {"a": 10, "b": 30, "c": 99}, {"a": (1, 9, 9), "b": (2, 2, 2)}
    steps = np.arange(5, 50, 5)
    trial = lambda given, *_: trials.Tested(steps, steps >= needed[given["rule"]], None)
    at = [*clock.CLOCKS.values()].index
    monkeypatch.setattr(clock, "sent", lambda name, rule: (rule, None, 1))
    time = lambda rule, traffic, seed, steps, of: steps * seconds[rule][at(of)]
    monkeypatch.setattr(clock, "duration", time)
    timed = functools.partial(clock.seconds, trial, "", 0.95)
    found = clock.compare(timed, [{"rule": rule} for rule in "cba"], [0, 1])
    assert [*found.values()] == [[10, 10], [60, 60], [60, 60]]


@pytest.mark.slow
def test_what_ad_psgd_averages_travels_beside_the_gradient():
    """Steps and messages of 1 s: in a ring two messages follow each step."""
    of = Clock(step_seconds=1.0, latency=1.0, bandwidth=1e12)
    runs = [clock.sent("small_digits", rule=rule) for rule in ("ad_psgd", "dpsgd")]
    seconds = [clock.duration(run, traffic, 0, 4, of) for run, traffic, _ in runs]
    assert seconds == pytest.approx([4, 12], abs=0.01)


def test_measures_are_judged_by_the_order_of_noise_and_errors():
    rows = {row: {"test error": [i % 3]} for i, row in enumerate(noise.ROWS)}
    for i, row in enumerate(noise.ROWS):
        rows[row] |= {key: [i] for key in noise.MEASURES} | {"trace": [-(i % 3)]}
    found = noise.scores(rows)
    assert found["lpf"]["wrong"] == found["lpf"]["noise"] == pytest.approx([1])
    assert found["trace"]["width"] == pytest.approx([-1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "rule"),
    [("small_digits", "mgrawa(period=4, norm_source='probe')"), ("small_digits_alone", None)],
)
def test_a_training_is_that_of_an_ordinary_run(name, rule, tmp_path):
    config = recipes.load(name, rule)
    config = dataclasses.replace(config, steps=20, eval_every=0, checkpoint_every=0)
    run = build(dataclasses.replace(config, seed=3))
    learn = make_learn(build(config), config)  # of another seed
    params, _ = learn(run, config.learning_rate).models
    train(run, tmp_path, progress=False)
    ours = jax.tree.map(lambda x: np.asarray(x)[:, -1].mean(0), params)
    chex.assert_trees_all_close(ours, load(tmp_path, run).mean.params, atol=1e-5)


def test_other_ways_to_advance_are_refused():
    config = dataclasses.replace(recipes.load("small_digits"), round_steps=8)
    with pytest.raises(ValueError, match=r"way=Rounds\(steps=8\).*: allowed are EveryStep\(\)"):
        make_learn(build(config), config)


def test_the_best_logits_are_where_the_gradient_is_zero():
    p = np.random.default_rng(0).dirichlet(np.ones(4), 5).astype(np.float32)
    z = np.asarray(symmetry.best_logits(p, "squared_logits", 2.0), float)
    softmax = np.exp(z) / np.exp(z).sum(1, keepdims=True)
    np.testing.assert_allclose(softmax - p + 2 * z, 0, atol=1e-5)
