"""The experiment with SPFB, and its commands."""

import dataclasses
import json

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
import scipy.optimize

from experiments.studies.logistic import run as logistic
from jaxdist import rules
from jaxdist.data import Loader, normalize
from jaxdist.models import MODELS
from jaxdist.optimizers import lspfb, spfb
from jaxdist.training import create, make_step, traffic_of
from tests.oracles.log_linear import objective, of_matrix
from tests.training.tiny_runs import few_digits, norm_net, tiny_run


@pytest.mark.slow
def test_the_experiment_measures_what_it_says():
    data = logistic.load("load_breast_cancer", False, 1e-3)
    w = {"bias": jnp.array([0.1, -0.2]), "kernel": jnp.full((30, 2), 0.3).at[:, 1].set(-0.1)}
    theta = logistic.flat(w)
    value, grad = logistic.objective(theta, data)
    x = np.append(data.x, np.ones((len(data.x), 1)), axis=1)
    want, want_grad = objective(theta, of_matrix(x, 2), data.y, 1e-3)
    assert value == pytest.approx(want, rel=1e-9)
    np.testing.assert_allclose(grad, want_grad, atol=1e-9)
    assert value == pytest.approx(float(logistic.loss(w, data.x, data.y, 1e-3)), rel=1e-5)
    least = logistic.optimum(data)
    best_of = scipy.optimize.minimize(
        logistic.objective, theta, (data,), "BFGS", jac=True, options={"gtol": 1e-7}
    )
    assert least == pytest.approx(best_of.fun, abs=1e-9)


@pytest.mark.slow
def test_the_experiment_runs(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(logistic, "PROBLEMS", {"cancer": ("load_breast_cancer", False, 1e-4)})
    logistic.main(["--workdir", str(tmp_path / "new"), "--passes", "12"])
    assert {f.name for f in (tmp_path / "new").iterdir()} == {
        f"logistic.{kind}" for kind in ("json", "md", "png", "pdf")
    }
    curves = json.loads((tmp_path / "new" / "logistic.json").read_text())["cancer"]
    assert "| lbfgs | " in capsys.readouterr().out
    for curve in curves.values():
        assert curve["gaps"][-1] > -1e-6
        assert len(curve["gaps"]) == len(curve["passes"]) == len(curve["seconds"])
    assert len({gaps[-1] for gaps in curves["sgd"]["repeats"]}) == logistic.REPEATS
    assert (np.diff(curves["spfb, all"]["gaps"]) < 1e-6).all()
    assert curves["spfb"]["gaps"][-1] < curves["sgd"]["gaps"][-1]  # ill-conditioned


@pytest.mark.parametrize("wrong", [["--passes", "0"], ["--workdir", "/dev/null/x"]])
def test_the_experiment_refuses(wrong, tmp_path, capsys):
    workdir = [] if "--workdir" in wrong else ["--workdir", str(tmp_path)]
    with pytest.raises(SystemExit) as stopped:
        logistic.main([*workdir, *wrong])
    assert stopped.value.code == 2
    assert wrong[0] in capsys.readouterr().err


@pytest.mark.parametrize("tx", [spfb(damping=0.1), lspfb(damping=0.1, rank=2)])
def test_optax_finds_no_parameters_in_their_state(tx):
    state = tx.init(jnp.zeros((3, 2)))
    told = optax.tree.map_params(tx, lambda _: "parameter", state)
    assert "parameter" not in jax.tree.leaves(told)


@pytest.mark.slow
def test_a_run_gives_the_optimizer_the_features_of_the_batch_that_it_learns_from():
    """After the augmentation; here an optimizer that moves by nothing else."""
    dataset, halved = few_digits(), lambda x, key: x // 2
    model = MODELS["mlp"](dataset.input_shape, 10, widths=())
    plain = tiny_run(num=2, devices=1, model=model, augment=halved)

    def by_features(updates, state, params=None, *, features, **_):
        moved = {"kernel": jnp.repeat(features.mean(0)[:, None], 10, 1), "bias": jnp.zeros(10)}
        return {"head": moved}, state

    tx = optax.GradientTransformationExtraArgs(optax.init_empty_state, by_features)
    tx = rules.compose(tx, "local_sgd", plain.workers.axis, period=4)
    run = dataclasses.replace(plain, tx=tx, features=True)
    assert traffic_of(run).bytes_sent(0, 4) > 0  # is counted without a batch
    state, (x, y) = create(run), Loader(dataset.train, run.sampler, run.batch_sharding)(0)
    before = np.asarray(state.params["head"]["kernel"])
    after = make_step(run)(state, (x, y))[0].params["head"]["kernel"]
    rows = normalize(x // 2, dataset.mean, dataset.std).reshape(2, run.batch_size, 64)
    np.testing.assert_allclose(
        after - before, jnp.repeat(rows.mean(1)[..., None], 10, 2), atol=1e-5
    )


def test_an_optimizer_gets_no_features_of_a_model_without_layers():
    with pytest.raises(ValueError, match="features=True: allowed with it are tasks with"):
        tiny_run(num=1, devices=1, model=norm_net(), features=True)
