"""Clients' states in a file: the same numbers, and never ahead of the checkpoint."""

import os
import shutil

import jax
import numpy as np
import pytest

from jaxdist.federated.store import Store, index
from jaxdist.training import train
from jaxdist.training.checkpoint import COMMITTED, Checkpoints
from tests.federated.problems import federated_run, models
from tests.federated.test_rounds import lines
from tests.processes import kill_when_stuck
from tests.training.tiny_runs import saved

pytestmark = pytest.mark.slow  # one run is made for all of them


def stored_run(folder, **options):
    defaults = {"steps": 8, "checkpoint_every": 3, "devices": 4, "momentum": 0.5}
    return federated_run("scaffold", store=folder / "clients", **defaults | options)


def kept(folder):
    """The state of each client at the end of a run, by its number."""
    run = stored_run(folder)
    state = saved(run, folder / "run")
    store = Store(folder / "clients", run, ROW)
    where = state.extra["clients"]
    store.begin(where["index"], where["before"])
    rows = store.read(where["index"])
    store.close()
    return rows, state


ROW = {
    "head": {"bias": np.zeros(3, np.float32), "kernel": np.zeros((5, 3), np.float32)},
    "hidden": {"bias": np.zeros(5, np.float32), "kernel": np.zeros((4, 5), np.float32)},
}


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    folder = tmp_path_factory.mktemp("whole")
    train(stored_run(folder), folder / "run", progress=False)
    return folder


def test_nobody_else_reads_what_clients_keep(whole):
    assert (whole / "clients").stat().st_mode & 0o777 == 0o600


def test_a_file_changes_no_numbers(whole):
    """Clients go to other workers than where they stay on the devices; sums differ by rounding."""
    rows, state = kept(whole)
    run = federated_run("scaffold", steps=8, devices=4, momentum=0.5)
    _, other = models(run)
    homes, places = run.way.plan(run).homes
    server = other.extra["server"].params
    close = lambda a, b: np.testing.assert_allclose(a, b, 1e-5, 1e-6)
    jax.tree.map(close, state.extra["server"].params, jax.tree.map(np.asarray, server))
    there = jax.tree.map(lambda x: np.asarray(x)[homes, places], other.extra["clients"])
    jax.tree.map(close, rows, there)


CHILD = """
import sys, threading
from pathlib import Path
import tests.conftest
from tests.federated.test_store import stored_run, train
from jaxdist.federated import Plan

tables = Plan.tables

def stuck(self, number):
    if number == 5:
        print("stuck", flush=True)
        threading.Event().wait()
    return tables(self, number)

Plan.tables = stuck
folder = Path(sys.argv[1])
train(stored_run(folder), folder / "run", progress=False)
"""


def test_what_was_written_after_the_checkpoint_is_not_there(whole, tmp_path):
    """SIGKILL in round 5, the checkpoint of round 3 is the last: bitwise as without."""
    kill_when_stuck(CHILD, tmp_path / "run" / "checkpoints" / "3" / COMMITTED, tmp_path)
    train(stored_run(tmp_path), tmp_path / "run", progress=False)
    (rows, state), (want, other) = kept(tmp_path), kept(whole)
    jax.tree.map(np.testing.assert_array_equal, rows, want)
    jax.tree.map(np.testing.assert_array_equal, state.extra["server"], other.extra["server"])
    assert lines(tmp_path / "run") == lines(whole / "run")


def test_the_checkpoint_before_the_last_is_whole_too(whole, tmp_path):
    """The last one is damaged and removed: the run goes on from the one before it."""
    shutil.copytree(whole, tmp_path / "copy")
    folder = tmp_path / "copy"
    shutil.rmtree(folder / "run" / "checkpoints" / "8")
    (folder / "run" / "summary.json").unlink()
    train(stored_run(folder), folder / "run", progress=False)
    (rows, _), (want, _) = kept(folder), kept(whole)
    jax.tree.map(np.testing.assert_array_equal, rows, want)


def test_a_file_that_another_run_has_used_is_noticed(whole, tmp_path):
    """The same configuration in another folder: it writes over the rows of the first run."""
    shutil.copytree(whole, tmp_path / "copy")
    folder = tmp_path / "copy"
    train(stored_run(folder, steps=24), folder / "another", progress=False)
    with pytest.raises(ValueError, match="has another state of client"):
        train(stored_run(folder, steps=30), folder / "run", progress=False)


def test_rows_of_checkpoints_are_not_written_over_and_the_file_does_not_grow(tmp_path):
    """Against a plain dictionary, with the states that the last two checkpoints have."""
    run, rng = stored_run(tmp_path), np.random.default_rng(0)
    store = Store(tmp_path / "clients", run, ROW)
    at = index(11)["index"]
    store.begin(at, at)
    now, checkpoints = {}, []
    for t in range(400):
        clients = rng.choice(11, 4, replace=False)
        states = jax.tree.map(lambda x: rng.normal(size=(4, *x.shape)).astype("f"), ROW)
        at = store.write(at, clients, states)
        now |= {c: states["head"]["bias"][i] for i, c in enumerate(clients.tolist())}
        if rng.random() < 0.3:
            store.saved()
            checkpoints = [*checkpoints, (at.copy(), dict(now))][-2:]
        for rows, want in [*checkpoints, (at, now)]:
            read = store.read(rows)["head"]["bias"]
            for client, value in want.items():
                np.testing.assert_array_equal(read[client], value)
        if t % 50 == 49 and len(checkpoints) == 2:
            store.close()
            store = Store(tmp_path / "clients", run, ROW)
            (before, _), (at, now) = checkpoints
            now = dict(now)
            store.begin(at, before)
    assert (tmp_path / "clients").stat().st_size < (1 << 16) + 129 * 43 * 4
    store.close()


def test_what_is_refused(whole, tmp_path):
    with pytest.raises(ValueError, match="clients keep nothing"):
        federated_run("fedavg", store=tmp_path / "x")
    (tmp_path / "file").touch()
    with pytest.raises(ValueError, match="file is not a folder"):
        models(stored_run(tmp_path / "file" / "below"))
    (tmp_path / "clients").mkdir()
    with pytest.raises(ValueError, match="is a folder: allowed is a file"):
        models(stored_run(tmp_path))
    (tmp_path / "clients").rmdir()
    (tmp_path / "clients").symlink_to(os.devnull)
    with pytest.raises(ValueError, match="is no regular file: allowed is one, or a new file"):
        models(stored_run(tmp_path))
    (tmp_path / "clients").unlink()
    (tmp_path / "clients").write_text("something else")
    with pytest.raises(ValueError, match="is no store of clients"):
        models(stored_run(tmp_path))
    shutil.copy(whole / "clients", tmp_path / "clients")
    with pytest.raises(ValueError, match=r"seed: absent there, 4 here"):
        models(stored_run(tmp_path, description={"algorithm": "scaffold", "seed": 4}))
    described = {"description": {"algorithm": "scaffold", "federated": {"store": "x"}}}
    with pytest.raises(ValueError, match=r"federated.store: absent there, 'x' here"):
        Checkpoints(whole / "run" / "checkpoints", stored_run(whole, **described)).restore()
    other = federated_run("fedcurv", store=tmp_path / "clients")
    with pytest.raises(ValueError, match="states of another model or algorithm"):
        models(other)
    one = Store(tmp_path / "clients", stored_run(tmp_path), ROW)
    with pytest.raises(ValueError, match="is in use by another run"):
        Store(tmp_path / "clients", stored_run(tmp_path), ROW)
    one.begin(*[np.full(11, -1)] * 2)
    with pytest.raises(ValueError, match="allowed is the file that the run's checkpoint"):
        one.begin(np.full(11, 9999), np.full(11, -1))
    one.close()


def test_the_folder_of_a_store_is_created(tmp_path):
    folder = tmp_path / "new" / "folder"
    Store(str(folder / "clients"), stored_run(folder), ROW)
    assert (folder / "clients").is_file()
