"""Python programs written for an earlier release warn, and compute what they did."""

import dataclasses
import importlib
import sys

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import Workers, config, recipes, robust, rules, sharpness
from jaxdist._compat import configs
from jaxdist.robust.base import aggregate
from jaxdist.training import multihost, ways
from tests.compat import program, snapshot

quiet = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.mark.slow
@pytest.mark.parametrize("name", program.PROGRAMS)
def test_a_program_of_the_first_release_gives_its_numbers(name):
    with pytest.warns(DeprecationWarning, match="is deprecated; use") as warned:
        numbers = program.PROGRAMS[name]()
    np.testing.assert_allclose(numbers, snapshot.read("0.1.0")[f"program {name}"], rtol=1e-5)
    assert warned[0].filename == program.__file__


@pytest.fixture(scope="module")
def run():
    return config.build(recipes.load("digits", "lasgd", workers=2), jax.devices()[:2])


@quiet
def test_a_built_run_has_its_old_attributes_and_takes_another_loss(run):
    params, state = run.model.init(jax.random.key(0))
    batch = run.dataset.train[np.arange(4)]
    changed = dataclasses.replace(run, loss=lambda logits, y: jnp.float32(7))
    assert changed.task.loss(params, state, batch, jax.random.key(0))[0] == 7
    assert (changed.model, changed.test_loss, changed.augment) == (run.model, run.test_loss, None)
    assert dataclasses.replace(run, steps=5).task is run.task


@quiet
def test_old_arguments_choose_the_execution_mode(run):
    others = Workers.create(2, devices=jax.devices()[2:4])
    beside = dataclasses.replace(run, beside=others)
    assert (beside.way, beside.beside, beside.round_steps) == (ways.Overlap(others), others, 1)
    assert dataclasses.replace(beside, beside=None).way == ways.EveryStep()
    assert dataclasses.replace(run, round_steps=4).way == ways.Rounds(4)
    counted = dataclasses.replace(run, trigger=2, steps=4)
    assert vars(dataclasses.replace(counted, patience=5.0).way) == vars(
        ways.Asynchronous(2, None, 5)
    )
    with pytest.raises(ValueError, match="round_steps and beside are given"):
        dataclasses.replace(beside, round_steps=4)
    with pytest.raises(ValueError, match="grants are given without trigger"):
        dataclasses.replace(run, grants=np.ones((2, 2), int))


@quiet
def test_a_run_of_old_arguments_normalises_by_the_data_set_that_replaces_its_own(run):
    old = dataclasses.replace(run, model=run.model._replace(apply=lambda p, s, x, *_: (x, s)))
    wider = dataclasses.replace(run.dataset, std=tuple(2 * std for std in run.dataset.std))
    batch = run.dataset.train[np.arange(2)]
    halved = dataclasses.replace(old, dataset=wider).task.predict({}, {}, batch)
    np.testing.assert_allclose(2 * halved, old.task.predict({}, {}, batch), rtol=1e-6)


@quiet
def test_a_task_of_ones_own_has_no_model_to_replace(run):
    own = dataclasses.replace(run, task=run.task._replace(loss=lambda *_: 0))
    assert not hasattr(own, "model")
    with pytest.raises(ValueError, match=r"use Run\.task"):
        dataclasses.replace(own, augment=None)


def test_an_error_in_a_current_combine_is_not_taken_for_the_old_convention():
    def combine(rows, good, total):
        return [x.maen(0) for x in rows]

    broken = lambda x: aggregate(robust.Aggregate("broken", combine), x, "w")
    with pytest.raises(AttributeError, match="maen"):
        jax.eval_shape(jax.vmap(broken, axis_name="w"), program.X)


def test_a_plain_function_as_a_rule_still_gets_its_probe_gradient(monkeypatch):
    def mine(axis, *, period: int = 3, norm_source: str = "probe"):
        return rules.mgrawa(axis, period=period, norm_source=norm_source)

    monkeypatch.setitem(rules.RULES, "mine", mine)
    with pytest.warns(DeprecationWarning, match=r"use rules.Rule\(function, asks="):
        assert config.build(recipes.load("digits", "mine")).probe_period == 3


@pytest.mark.parametrize(
    ("name", "beside", "unused"),
    [
        ("lasgd", {}, {"mix": 0.2}),
        ("lsgd", {}, {"local_period": 4}),
        ("lsgd", {}, {"local_strength": 0.2}),
        ("lsgd", {}, {"local_prox": 0.0}),
        ("diloco", {"outer": optax.sgd(1.0)}, {"momentum": 0.5}),
        ("decoupled", {"outer": optax.sgd(1.0)}, {"outer_lr": 1.0}),
        ("streaming_diloco", {"outer": optax.sgd(1.0)}, {"outer_lr": 1.0}),
    ],
)
def test_an_option_of_a_rule_without_effect_warns(name, beside, unused):
    ((option, value),) = unused.items()
    rules.RULES[name]("w", **beside)  # silent
    with pytest.warns(DeprecationWarning, match=f"{option}={value} has no effect: {name} ignores"):
        rules.RULES[name]("w", **beside, **unused)


def test_renamed_methods_and_keywords(monkeypatch):
    monkeypatch.setattr(multihost.Store, "get", lambda self, *args: args)
    with pytest.warns(DeprecationWarning, match="Store.told is deprecated; use Store.get"):
        assert multihost.Store("a").told("place", 1, 2.0) == ("place", 1, 2.0)
    line = sharpness.Slice((np.arange(3.0),), np.array([4.0, 5.0, 6.0]))
    with pytest.warns(DeprecationWarning, match=r"use plot\(results=\)"):
        figure = sharpness.plot(found=line)
    assert figure.axes[0].lines[0].get_ydata().tolist() == [4, 5, 6]


@quiet
def test_adapted_names_take_their_old_arguments():
    from experiments.pace import Clock

    from jaxdist.models import checks
    from jaxdist.topology.matcha import check_budget

    assert Clock(1.0, 0.0, 0.1, ((7, 3.0),)) == config.Clock(1.0, sigma=0.1, stragglers=((7, 3.0),))
    assert isinstance(config.Clock(), Clock)
    for check, good, bad in [
        (check_budget, [1.0], [0.0]),
        (checks.rate, ["a", 0.0], ["a", 1.0]),
        (checks.integer, ["a", 1], ["a", 0]),
        (checks.integers, ["a", (1, 2)], ["a", (1, 0)]),
        (checks.choice, ["a", "x", ("x",)], ["a", "y", ("x",)]),
        (checks.image, [(4, 4, 1), 4], [(4, 3, 1), 4]),
    ]:
        check(*good)
        with pytest.raises(ValueError):
            check(*bad)


@quiet
def test_old_config_modules_are_read_and_written_through(monkeypatch):
    from experiments.configs import digits_easgd, straggler_lasgd
    from experiments.configs import recipes as shared

    assert digits_easgd.config == recipes.load("digits", "easgd")
    assert straggler_lasgd.config == recipes.load("straggler_lasgd")
    monkeypatch.setattr(shared, "FASHION_MNIST", "elsewhere")
    assert shared.fashion_mnist("easgd").data.path == "elsewhere"
    monkeypatch.undo()
    assert shared.fashion_mnist("easgd").data == recipes.load("fashion_mnist").data
    assert not hasattr(recipes, "recipes")
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("experiments.configs.nothing")


def test_a_config_that_the_user_left_among_the_bundled_ones_loads_by_name(monkeypatch, tmp_path):
    (tmp_path / "mine.py").write_text("from jaxdist.recipes.digits import config")
    monkeypatch.setattr(configs, "FOLDER", tmp_path)
    with pytest.warns(DeprecationWarning, match="use the path of your file"):
        assert recipes.load("mine") == recipes.load("digits")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("from experiments.configs.recipes import digits", "jaxdist.recipes.base"),
        ("from experiments.configs import recipes", "jaxdist.recipes.base"),
        ("from experiments.configs.digits import config", "jaxdist.recipes.digits"),
        ("from experiments.configs.mnist_sgp import config", "--config mnist --rule sgp"),
        ("import experiments.config as c", "jaxdist.config"),
        ("from experiments import train", "jaxdist.cli.train"),
    ],
)
def test_without_a_checkout_an_old_import_names_its_replacement(
    monkeypatch, tmp_path, line, advice
):
    class WithoutCheckout:
        def find_spec(self, name, *_):
            if name == "experiments":
                raise ModuleNotFoundError("No module named 'experiments'", name=name)

    for name in [name for name in sys.modules if name.partition(".")[0] == "experiments"]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setattr(sys, "meta_path", [WithoutCheckout(), *sys.meta_path])
    (tmp_path / "mine.py").write_text(line)
    with pytest.raises(ValueError, match=f"mine.py, line 1: .* checkout of jaxdist; use {advice}$"):
        recipes.load(tmp_path / "mine.py")
