"""Labelling rounds as the stages of a run."""

import dataclasses
import types

import jax
import numpy as np
import pytest

from jaxdist import config, recipes, training
from jaxdist.stages import active
from tests.oracles import active as oracle
from tests.training.tiny_runs import few_digits

SMALL = {"stages": "active(initial=5, batch=6, rounds=2)", "model": "mlp(widths=(16,))"}


class Recording:
    """A source that notes the examples of its training batches, the only ones with random draws."""

    draws = 1

    def __init__(self, source):
        self.source, self.labels, self.trained_on = source, source.labels, set()

    def __len__(self):
        return len(self.source)

    def __getitem__(self, indices):
        return self.source[indices]

    def read(self, indices, draws):
        self.trained_on.update(indices.tolist())
        return self.source[indices]


def outputs(params, dataset, source):
    """The MLP's probabilities and features, in NumPy."""
    x = (source.images.reshape(len(source), -1) / 255 - dataset.mean[0]) / dataset.std[0]
    (hidden,) = jax.tree.leaves(params["hidden"], is_leaf=lambda node: "kernel" in node)
    features = np.maximum(x @ hidden["kernel"] + hidden["bias"], 0)
    odds = np.exp(features @ params["head"]["kernel"] + params["head"]["bias"])
    return odds / odds.sum(1, keepdims=True), features


@pytest.mark.slow
def test_rounds_train_on_what_badge_in_numpy_picks(tmp_path):
    dataset, recorded = few_digits(), Recording(few_digits().train)
    chosen = recipes.load("active_digits", "mgrawa(period=2)", steps=3, batch_size=4, **SMALL)
    read = chosen.data.made_by(lambda: dataclasses.replace(dataset, train=recorded))
    run = config.build(dataclasses.replace(chosen, data=read, freeze=("hidden",), validation=0.1))
    frozen, rounds = jax.device_get(training.frozen_weights(run)), []

    def after_evaluation(step, state, result):
        mean = jax.tree.map(lambda x: np.asarray(x, np.float64).mean(0), state.params)
        rounds.append((result, mean | frozen, {*recorded.trained_on}))

    hooks = training.Hooks(after_evaluation=after_evaluation)
    summary = training.train(run, tmp_path, progress=False, hooks=hooks)
    allowed = np.isin(np.arange(240), np.concatenate(run.shards))
    pool, labelled, expected, accuracies = np.flatnonzero(allowed), [], rounds[0][0]["picked"], []
    for number, (result, params, trained_on) in enumerate(rounds):
        assert result["picked"] == expected
        assert allowed[expected].all()
        labelled += expected
        allowed[labelled] = False
        assert trained_on <= {*labelled}
        assert trained_on & {*expected}
        probs, features = (x[pool] for x in outputs(params, dataset, dataset.train))
        key = training.Stage(run, number, None, None, {}).key
        view = types.SimpleNamespace(probs=probs, features=features, allowed=allowed[pool], key=key)
        expected = pool[oracle.badge(view, 6)].tolist()
        predicted = outputs(params, dataset, dataset.test)[0].argmax(1)
        accuracies.append(np.mean(predicted == dataset.test.labels))
    assert (summary["curve_labelled"], summary["labelled"]) == ([5, 11, 17], 17)
    np.testing.assert_allclose(summary["curve_accuracy"], accuracies, atol=1e-6)
    np.testing.assert_allclose([each[0]["test_accuracy"] for each in rounds], accuracies, atol=1e-6)


def test_unsupported_strategies_and_budgets_are_named():
    for name in ("bald", "noise_stability", "ideal", "ranking"):
        with pytest.raises(ValueError, match=rf"the strategy {name}\(.*\) needs"):
            active(strategy=name)
    task = types.SimpleNamespace(predict=len, features=None)
    run = types.SimpleNamespace(task=task, shards=[np.arange(199)])
    with pytest.raises(ValueError, match="this model or task has no `features`"):
        active().check(run)
    with pytest.raises(ValueError, match="200 examples, but there are only 199"):
        active(strategy="margin").check(run)
