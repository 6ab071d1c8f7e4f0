"""Distillation generations, with BatchNorm and frozen weights."""

import dataclasses

import jax
import numpy as np
import pytest
from scipy.special import log_softmax, softmax

from jaxdist import tasks, training
from jaxdist.data import normalize
from jaxdist.stages import generations
from jaxdist.training.feed import Feed
from jaxdist.training.ways import Staged
from jaxdist.training.ways.staged import orders
from tests.training.tiny_runs import few_digits, norm_net, tiny_run


@pytest.mark.slow
def test_a_generation_restarts_and_learns_from_the_mean_of_the_one_before():
    data, model, way = few_digits(), norm_net(), Staged(generations(count=2), 5)
    task = tasks.freeze(tasks.distillation(model, data, temperature=2.0), "bias")
    run = dataclasses.replace(tiny_run(num=2, devices=2, way=way), task=task)
    with Feed(run) as feed:
        advance = training.make_advance(run, training.traffic_of(run), feed)
        state = training.create(run)
        first = jax.tree.map(lambda x: np.array(x[0]), (state.params, state.model_state))
        for done in range(5):
            _, state, metrics, _ = advance(state, done)
        np.testing.assert_array_equal(metrics["soft_labels"], 0)
        teacher = jax.tree.map(lambda x: np.asarray(x).mean(0), (state.params, state.model_state))
        metrics = advance(state, 5).metrics

    def logits(point, x, batch_statistics):
        x = np.asarray(normalize(x, data.mean, data.std, data.scale)).reshape(len(x), -1)
        norm = {"mean": x.mean(0), "var": x.var(0)} if batch_statistics else point[1]["norm"]
        return (x - norm["mean"]) / np.sqrt(norm["var"] + 0.1) @ point[0]["kernel"]

    sampler, _ = orders(run, 1, way.stages.examples(run, 1, None))
    for worker in range(2):
        x, y = data.train[sampler.indices(worker, 0)]
        student, taught = logits(first, x, True), softmax(logits(teacher, x, False) / 2, -1)
        soft = -4 * (taught * log_softmax(student / 2, -1)).sum(-1).mean()
        hard = -log_softmax(student, -1)[np.arange(len(y)), y].mean()
        assert np.asarray(metrics["loss"])[worker] == pytest.approx((hard + soft) / 2, rel=1e-5)
