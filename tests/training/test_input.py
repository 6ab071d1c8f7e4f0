"""Runs whose batches are read ahead: the same numbers, in threads and in processes."""

import dataclasses
import json
import multiprocessing
import os
import signal
import threading

import jax
import numpy as np
import pytest

from jaxdist.data import image_folder
from jaxdist.training import loop, train
from jaxdist.training.feed import Feed
from jaxdist.training.ways import Asynchronous, EveryStep, Rounds
from tests.data.photos import write_photos
from tests.training.tiny_runs import few_digits, saved, tiny_run
from tests.training.ways import advanced, linear, linear_run


@pytest.fixture(scope="module")
def photos(tmp_path_factory):
    root = write_photos(tmp_path_factory.mktemp("photos"), counts=(20, 20))
    return image_folder(path=str(root), size=8)


def photo_run(photos, **options):
    """Six steps of four workers on random crops, with probe batches at every third."""
    hyper = {"period": 3, "norm_source": "probe"}
    given = {"num": 4, "devices": 4, "batch_size": 2, "steps": 6, "probe_period": 3}
    return tiny_run(dataset=photos, hyper=hyper, **given | options)


def equal(got, want):
    jax.tree.map(np.testing.assert_array_equal, got, want)


_OTHERS = []


@pytest.fixture(autouse=True)
def others():
    """What tests before this one have left, whose runs are not forgotten yet."""
    forget()


def forget():
    """Leaves out of `left` what is there now."""
    _OTHERS[:] = threading.enumerate()


def left():
    """The threads and processes that read for a run of this test."""
    running = [t for t in threading.enumerate() if t not in _OTHERS]
    running = [t.name for t in running if t.name.startswith("jaxdist_ahead")]
    return running + multiprocessing.active_children()


@pytest.mark.slow
def test_a_run_is_the_same_whoever_reads(photos, tmp_path):
    want, _ = advanced(photo_run(photos, read_ahead=0))
    for options in {"read_ahead": 3}, {"way": Rounds(3)}, {"read_ahead": 1, "way": Rounds(3)}:
        equal(advanced(photo_run(photos, **options))[0], want)
    forget()
    for steps, processes in {4: 0, 6: 1}.items():  # and goes on
        train(photo_run(photos, steps=steps, read_processes=processes), tmp_path, progress=False)
        assert not left()
    equal(saved(photo_run(photos), tmp_path), want)


@pytest.mark.slow
def test_a_ctrl_c_leaves_nothing_behind(photos, tmp_path, monkeypatch):
    make, seen = loop.make_advance, []

    def instead(run, traffic, feed):
        advance = make(run, traffic, feed)

        def interrupted(state, done):
            progress = advance(state, done)
            seen.append(left())
            os.kill(os.getpid(), signal.SIGINT)
            return progress

        return interrupted

    monkeypatch.setattr(loop, "make_advance", instead)
    with pytest.raises(KeyboardInterrupt):
        train(photo_run(photos, read_processes=1), tmp_path, progress=False)
    assert len(seen[0]) == 2  # the thread and the process
    assert not left()


class Failing:
    """Digits that cannot be read at one step."""

    def __init__(self, source, step):
        self.source, self.labels, self.left = source, source.labels, step

    def __len__(self):
        return len(self.source)

    def __getitem__(self, indices):
        if len(indices) > 1:  # by one a loader learns the shapes
            if self.left == 0:
                raise OSError(5, "Input/output error", "/photos/7.jpg")
            self.left -= 1
        return self.source[indices]


def test_what_a_source_raises_ends_the_run_at_its_step(tmp_path):
    dataset = few_digits()
    failing = Failing(dataset.train, 1 + 3)  # the fingerprint's sample, then three steps
    dataset = dataclasses.replace(dataset, train=failing)
    run = linear_run("local_sgd", {"period": 4}, dataset=dataset, log_every=1)
    with pytest.raises(OSError, match=r"/photos/7\.jpg") as caught:
        train(run, tmp_path, progress=False)
    assert caught.value.__notes__ == ["while the batch of step 3 was read (steps count from 0)"]
    lines = [json.loads(line) for line in (tmp_path / "metrics.jsonl").read_text().splitlines()]
    assert [line["step"] for line in lines if "loss" in line] == [1, 2]  # a line is one step late
    assert not left()


def test_what_steps_wait_is_in_the_log(tmp_path):
    train(linear_run("local_sgd", {"period": 4}, log_every=6), tmp_path, progress=False)
    lines = [json.loads(line) for line in (tmp_path / "metrics.jsonl").read_text().splitlines()]
    waits = [line["input_wait"] for line in lines if "loss" in line]
    assert len(waits) == 2
    assert all(0 <= wait < 60 for wait in waits)


def test_a_batch_that_is_there_is_not_waited_for():
    run = linear_run("local_sgd", {"period": 4})
    with Feed(run) as feed:
        feed.batch(0)
        while not all(future.done() for _, future in feed._ahead._made):
            pass
        waited = feed.waited
        feed.batch(1)
        assert feed.waited == waited


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"read_ahead": -1}, "read_ahead=-1: allowed are integers from 0"),
        ({"read_processes": -1}, "read_processes=-1: allowed are integers from 0"),
        (
            {"read_processes": 2, "way": Asynchronous(4)},
            "read_processes=2 with count-triggered rounds: allowed is 0",
        ),
    ],
    ids=str,
)
def test_bad_options(options, message):
    with pytest.raises(ValueError, match=message):
        tiny_run(model=linear(), steps=12, **{"way": EveryStep()} | options)
