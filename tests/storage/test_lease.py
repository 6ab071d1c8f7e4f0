"""One run at a time at an address, on a clock that the tests advance."""

import json
import os
import time
import types

import pytest

from jaxdist import storage
from jaxdist.training import lock
from jaxdist.training.lock import LOCK, SILENCE, Lease


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Sleeping advances `now` and calls `meanwhile`. No lease is renewed in the background."""
    clock = types.SimpleNamespace(now=1000.0, meanwhile=lambda: None, strftime=time.strftime)

    def sleep(seconds):
        clock.now += seconds
        clock.meanwhile()

    clock.monotonic, clock.sleep = lambda: clock.now, sleep
    monkeypatch.setattr(lock, "time", clock)
    monkeypatch.setattr(Lease, "_beat", lambda self: None)
    return clock


def held_by(bucket, **owner):
    storage.write(bucket / LOCK, json.dumps(lock._this_process() | owner))


def holder(bucket):
    return json.loads(storage.read(bucket / LOCK))


def test_a_second_run_is_refused_until_the_first_ends(bucket):
    with Lease(bucket):
        first = holder(bucket)
        with pytest.raises(ValueError, match=f"'gs://test' is in use by process {os.getpid()}"):
            Lease(bucket).__enter__()
        assert holder(bucket) == first
    assert storage.files(bucket) == []


def test_a_run_on_another_host_that_renews_is_named_in_one_line(bucket, clock, caplog):
    held_by(bucket, host="another")
    clock.meanwhile = lambda: clock.now > 1009 and held_by(bucket, host="another", renewals=2)
    with pytest.raises(ValueError, match=r"in use by process \d+ of another"):
        Lease(bucket).__enter__()
    assert (clock.now, caplog.messages) == (1010, [])


@pytest.mark.parametrize(("owner", "wait"), [({"host": "another"}, SILENCE), ({"started": 1}, 0)])
def test_the_lease_of_a_killed_run_is_taken_over(bucket, clock, owner, wait, caplog):
    held_by(bucket, **owner)
    with Lease(bucket):
        assert "lease" in holder(bucket)
    assert clock.now == 1000 + wait
    assert ("waiting" in caplog.text) == (wait > 0)


def test_a_lease_that_is_released_meanwhile_is_not_waited_for(bucket, clock):
    held_by(bucket, host="another")
    clock.meanwhile = lambda: storage.remove(bucket / LOCK)
    with Lease(bucket):
        assert clock.now == 1001


@pytest.mark.parametrize("stale", [False, True])
def test_a_rival_between_reading_and_writing_wins(bucket, stale, monkeypatch):
    if stale:
        held_by(bucket, started=1)
    write_if = storage.write_if

    def late(*args):
        held_by(bucket, since="the rival's start")
        return write_if(*args)

    monkeypatch.setattr(storage, "write_if", late)
    with pytest.raises(ValueError, match="since the rival's start"):
        Lease(bucket).__enter__()


def test_a_write_whose_reply_was_lost_does_not_lose_the_lease(bucket, clock, monkeypatch):
    write_if, calls = storage.write_if, []

    def repeated(*args):
        calls.append(args)
        if len(calls) % 2:
            write_if(*args)
        return write_if(*args)

    monkeypatch.setattr(storage, "write_if", repeated)
    with Lease(bucket) as lease:
        clock.now += SILENCE
        lease.check()
        assert holder(bucket)["renewals"] == 4
    assert storage.files(bucket) == []


def test_a_run_that_was_paused_notices_its_successor_and_leaves_its_lease(bucket, clock):
    with Lease(bucket) as lease:
        clock.now += SILENCE
        held_by(bucket, host="another")
        with pytest.raises(ValueError, match="is of another run now"):
            lease.check()
    assert holder(bucket)["host"] == "another"


def test_a_file_that_is_no_lease_stays(bucket):
    storage.write(bucket / LOCK, b"\xff[")
    with pytest.raises(ValueError, match=r"lock\.json is not what a run writes"):
        Lease(bucket).__enter__()
    assert storage.read(bucket / LOCK) == b"\xff["
