"""When a run saves: before and within evaluations, by the clock, and what resuming then says."""

import dataclasses
import functools
import itertools
import math
import os
import signal

import jax
import numpy as np
import optax
import pytest

from jaxdist import recipes
from jaxdist.config import build
from jaxdist.training import PreemptedError, autosave, evaluate, loop, multihost, rates, train
from jaxdist.training.autosave import Autosave, longest_interval
from jaxdist.training.checkpoint import Checkpoints, steps_in
from tests.training import test_overlap
from tests.training.test_resume import equal, told
from tests.training.tiny_runs import few_digits, norm_net, saved, tiny_run
from tests.training.ways import linear_run


class Watched:
    """A source that counts its reads of `size` examples, and sends SIGTERM during one of them."""

    def __init__(self, source, size):
        self.source, self.size, self.reads, self.signal_at = source, size, 0, None

    def __len__(self):
        return len(self.source)

    def __getitem__(self, indices):
        if len(indices) == self.size:
            self.reads += 1
            if self.reads == self.signal_at:
                os.kill(os.getpid(), signal.SIGTERM)
        return self.source[indices]


@pytest.mark.slow
def test_sigterm_ends_an_evaluation_after_one_batch(tmp_path, monkeypatch):
    """Steps 2 and 4 are evaluated, each in 15 training batches and then 4 test batches."""
    monkeypatch.setattr(evaluate, "CHUNK", 14)
    data = few_digits()
    sources = {"train": Watched(data.train, 16), "test": Watched(data.test, 13)}
    options = {"steps": 4, "eval_every": 2, "batch_norm": "reestimate", "read_ahead": 0}
    dataset = dataclasses.replace(data, **sources)
    run = tiny_run(num=2, devices=1, rule="local_sgd", model=norm_net(), dataset=dataset, **options)
    whole = train(run, tmp_path / "whole", progress=False)
    assert sources["test"].reads == 8
    cut = tmp_path / "cut"
    for split, at, step in (("train", 5, 2), ("test", 2, 2), ("test", 7, 4)):
        source = sources[split]
        source.reads, source.signal_at = 0, at
        with pytest.raises(PreemptedError, match=f"saved at step {step}"):
            train(run, cut, progress=False)
        assert source.reads <= at + 1
        assert not [line for line in told(cut) if line["step"] == step and "test_loss" in line]
        source.signal_at = None
    assert train(run, cut, progress=False) | {"seconds": 0} == whole | {"seconds": 0}
    assert told(cut) == told(tmp_path / "whole")
    equal(saved(run, cut), saved(run, tmp_path / "whole"))


@pytest.mark.slow
def test_a_due_checkpoint_precedes_the_evaluation_and_an_old_summary_goes(tmp_path, monkeypatch):
    make = functools.partial(linear_run, "local_sgd", {"period": 4}, checkpoint_every=4)
    train(make(steps=4), tmp_path, progress=False)
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):  # noqa: PT012
        patch.setattr(loop, "make_evaluate", lambda run: lambda *_, **__: 1 / 0)
        train(make(eval_every=8), tmp_path, progress=False)
    assert steps_in(tmp_path / "checkpoints") == [4, 8]
    assert not (tmp_path / "summary.json").exists()
    train(make(eval_every=8), tmp_path, progress=False)
    assert [line["step"] for line in told(tmp_path) if "test_loss" in line] == [4, 8, 12]

    (tmp_path / "checkpoints").rename(tmp_path / "elsewhere")
    with pytest.raises(ValueError, match="finished run of 12 steps, but no checkpoint"):
        train(make(steps=16), tmp_path, progress=False)


@pytest.mark.slow
def test_saves_by_the_clock_hold_averages_in_flight_and_displace_nothing(tmp_path, monkeypatch):
    """An average is launched in step 8 and used in step 10; the clock saves at steps 4 and 8."""
    monkeypatch.setattr(Autosave, "due", lambda self, done: done in (4, 8))
    run, listed = test_overlap.make("lasgd", log_every=11, checkpoint_every=3), {}
    save = Checkpoints.save

    def listing(checkpoints, state, step, note):
        if step == 9 and 9 not in listed:
            listed[9] = None
            raise KeyboardInterrupt
        save(checkpoints, state, step, note)
        checkpoints.wait()
        listed[step] = steps_in(tmp_path / "checkpoints")

    monkeypatch.setattr(Checkpoints, "save", listing)
    with pytest.raises(KeyboardInterrupt):
        train(run, tmp_path, progress=False)
    assert listed == {3: [3], 4: [3, 4], 6: [3, 6], 8: [3, 6, 8], 9: None}
    train(run, tmp_path, progress=False)
    equal(saved(run, tmp_path), test_overlap.inside("lasgd"))


def test_processes_follow_the_main_clock_and_rarely_ask_it(monkeypatch):
    monkeypatch.setattr(jax, "process_count", lambda: 2)

    def saves(seconds_a_step, of_main):
        monkeypatch.setattr(multihost, "of_main", of_main)
        timer, found = Autosave(8, clock=lambda: step * seconds_a_step), []
        for step in range(1, 2000):
            if timer.due(step):
                found.append(step)
                timer.saved(took=0.0)
        return found

    sent = []
    at_main = saves(1 / 64, lambda number: (sent.append(number), number)[1])
    assert at_main == [65, 129, 257, 513, 1025, 1537]
    assert len(sent) < 25
    received = iter(sent)
    assert saves(1 / 3, lambda _: next(received)) == at_main


def test_a_slow_save_postpones_the_next_early_one():
    clock = itertools.count()
    timer = Autosave(300, clock=lambda: next(clock))
    assert [timer.due(1), timer.due(2)] == [False, True]
    timer.saved(took=2.0)  # the first does not count
    assert [timer.due(3), timer.due(4)] == [False, True]
    timer.saved(took=2.0)
    assert [timer.due(step) for step in range(5, 30)].index(True) == 19


def test_runs_save_by_the_clock_unless_they_save_only_at_the_end(tmp_path):
    interval = lambda **given: longest_interval(build(recipes.load("federated_digits", **given)))
    assert interval() == autosave.SECONDS
    assert interval(checkpoint_every=0) == 0
    assert interval(checkpoint_every=0, checkpoint_seconds=60.0) == 60
    assert interval(algorithm="scaffold", federated={"store": str(tmp_path / "clients")}) == 0


def cosine(step, steps):
    return 0.05 * (1 + math.cos(math.pi * step / steps))


@pytest.mark.slow
def test_another_length_warns_with_both_learning_rates(tmp_path, caplog):
    def run(steps, **options):
        schedule = rates.Stretched(functools.partial(optax.cosine_decay_schedule, 0.1), steps)
        given = {"schedule": schedule, "description": {"steps": steps}, "log_every": 10}
        return linear_run("local_sgd", {"period": 4}, steps=steps, **given | options)

    for steps in (20, 60):
        train(run(steps), tmp_path, progress=False)
    (warning,) = caplog.messages
    assert "jumps from 0.000616 to 0.075 at step 20" in warning
    logged = [line["learning_rate"] for line in told(tmp_path) if "loss" in line]
    np.testing.assert_allclose(logged[:3], [cosine(9, 20), cosine(19, 20), cosine(29, 60)], 1e-4)

    of_0_2 = {"log": {}, "config": {"steps": 20}}
    assert rates.jump(run(60), 20, of_0_2) == warning
    assert rates.jump(run(20), 10, of_0_2) is None
    constant = run(60, schedule=optax.constant_schedule(0.1))
    assert rates.jump(constant, 20, {"log": {"steps": 20, "learning_rate": 0.1}}) is None
