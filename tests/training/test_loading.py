"""Single models are read from a checkpoint on demand, in bounded memory, and damage is noticed."""

import dataclasses
import functools
import math
import shutil
import tracemalloc
import weakref

import jax
import jax.numpy as jnp
import numpy as np
import pytest
import tensorstore

from jaxdist import rules, training
from jaxdist.models import Model
from jaxdist.training import checkpoint, loading, portable
from jaxdist.training.state import abstract
from jaxdist.training.stored_state import StoredState, as_numbers, is_key
from tests.training.tiny_runs import tiny_run

STEP = 5


@functools.cache
def model_of(rows):
    """Leaves of every kind; it is never applied."""

    def init(key):
        params = {"kernel": jnp.zeros((rows, 8)), "half": jnp.zeros(3, jnp.bfloat16)}
        state = {"var": jnp.ones(2), "count": jnp.int32(0), "key": key}
        return params | {"scalar": jnp.zeros(())}, state

    return Model(init, None)


def run_of(num=4, rows=3, devices=2, **hyper):
    return tiny_run(num=num, devices=devices, rule="easgd", hyper=hyper, model=model_of(rows))


def save(run, folder, change=lambda state: None):
    """Saves a state of small random integers, whose sums are exact; returns it on the host."""
    rng, shapes = np.random.default_rng(0), abstract(run)
    draw = lambda shape, dtype: rng.integers(0, 9, shape, np.uint8).astype(dtype)
    host = jax.tree.map(lambda x: draw(*as_numbers(x)), shapes)._replace(step=np.int32(STEP))
    change(host)
    put = lambda x, s: jax.device_put(jax.random.wrap_key_data(x) if is_key(s) else x, s.sharding)
    with checkpoint.Checkpoints(folder / "checkpoints", run) as checkpoints:
        checkpoints.save(jax.tree.map(put, host, shapes), STEP, {})
    return host


def spoil(state):
    """Worker 0 is not finite in its last parameter, and worker 3 in its statistics."""
    state.params["scalar"][0] = np.nan
    state.model_state["var"][3, 1] = np.inf


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """A folder with a checkpoint whose chunks divide both the workers and the rows; its state."""
    folder = tmp_path_factory.mktemp("run")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(checkpoint, "_chunk_bytes", lambda *_: 48)
        return folder, save(run_of(), folder, spoil)


@pytest.fixture
def copy(saved, tmp_path):
    return shutil.copytree(saved[0], tmp_path / "run")


def stored_array(folder, name):
    base = {"driver": "file", "path": f"{folder}/checkpoints/{STEP}/state/"}
    kvstore = {"driver": "ocdbt", "base": base, "path": name}
    return tensorstore.open({"driver": "zarr", "kvstore": kvstore}).result()


def assert_mean(found, rows, workers):
    assert found.dtype == rows.dtype
    wanted = rows[workers].astype(float).mean(0).astype(rows.dtype)
    np.testing.assert_allclose(np.asarray(found, float), np.asarray(wanted, float), rtol=2e-7)


@pytest.mark.parametrize("lazy", [True, False])
def test_models_are_those_of_the_saved_arrays(saved, lazy):
    folder, host = saved
    loaded = training.load(folder, run_of(), lazy=lazy)
    assert (loaded.step, loaded.names[:3]) == (STEP, ["mean", "center", "worker 0"])
    mean, center = loaded.mean, loaded.center
    for name, rows in host.params.items():
        assert_mean(mean.params[name], rows, [1, 2, 3])
        assert_mean(center.params[name], rules.center(host.opt_state)[name], [0, 1, 2, 3])
    assert_mean(mean.state["var"], host.model_state["var"], [0, 1, 2])
    assert mean.state["count"] == host.model_state["count"][0]
    assert loaded.finite_workers == [1, 2, 3]
    for i in (0, 3):
        params, state = loaded.worker(i)
        np.testing.assert_array_equal(params["kernel"], host.params["kernel"][i])
        np.testing.assert_array_equal(jax.random.key_data(state["key"]), host.model_state["key"][i])
    np.testing.assert_array_equal(loaded.train_state.taken, host.taken)


def test_a_centre_that_is_sharded_across_the_workers_is_assembled(tmp_path):
    run = run_of(rows=9, shard_state=4)
    shares = rules.center(save(run, tmp_path).opt_state)["kernel"]
    assert shares.shape == (4, 9, 2)
    kernel = np.asarray(training.load(tmp_path, run, lazy=True).center.params["kernel"])
    for i, share in enumerate(shares):
        np.testing.assert_array_equal(kernel[:, i::4], share)


def test_damage_is_noticed_in_what_is_read_and_only_there(copy):
    center = training.load(copy, run_of(), lazy=True)._candidates["center"]["kernel"]
    stored_array(copy, center.name)[1, 2, 7] = 99
    loaded = training.load(copy, run_of(), lazy=True)
    assert loaded.mean.params["kernel"].shape == (3, 8)
    with pytest.raises(ValueError, match=r"center\.kernel is not the array .* It is damaged"):
        loaded.point("center")

    stored_array(copy, "params.kernel")[2, 0, 0] = 99
    loaded = training.load(copy, run_of(), lazy=True)
    for which in ("mean", 2, 2):
        with pytest.raises(ValueError, match=r"params\.kernel is not the array .* It is damaged"):
            loaded.point(which)


def test_missing_files_are_damage_and_another_model_is_not(copy):
    with pytest.raises(ValueError, match=r"kernel is float32 \[4, 3, 8\], .* It may be intact"):
        training.load(copy, run_of(rows=5), lazy=True).point("mean")
    (copy / "checkpoints" / str(STEP) / "state" / "manifest.ocdbt").unlink()
    with pytest.raises(ValueError, match="It is damaged"):
        training.load(copy, run_of(), lazy=True).point("mean")


def test_only_a_large_checkpoint_must_outlive_the_loading(copy, saved, monkeypatch):
    small = training.load(copy, run_of())
    monkeypatch.setattr(loading, "SMALL", 0)
    large = training.load(copy, run_of())
    shutil.rmtree(copy)
    assert_mean(small.mean.params["kernel"], saved[1].params["kernel"], [1, 2, 3])
    assert repr(large.with_task(large.task)) == "Loaded(rule='easgd', workers=4, step=5)"
    for use in (lambda: large.mean, lambda: large.train_state):
        with pytest.raises(ValueError, match="has been removed since the run was loaded"):
            use()


def test_a_replaced_state_gives_the_models(saved):
    loaded = training.load(saved[0], run_of(), lazy=True)
    state = loaded.train_state
    doubled = state._replace(params=state.params | {"kernel": 2 * saved[1].params["kernel"]})
    found = dataclasses.replace(loaded, train_state=doubled).mean.params["kernel"]
    assert_mean(found, doubled.params["kernel"], [1, 2, 3])


class Watched:
    """A stored array that counts the bytes of reads from their start until they are released."""

    names, held, most = (), 0, 0

    def __init__(self, array):
        self._array = array

    def __getattr__(self, name):
        return getattr(self._array, name)

    def __getitem__(self, index):
        return Watched(self._array[index])

    def read(self):
        self._size = math.prod(self.chunk_layout.read_chunk.shape) * self.dtype.numpy_dtype.itemsize
        Watched.held += self._size
        Watched.most = max(Watched.most, Watched.held)
        return self

    def result(self):
        values, size = self._array.read().result(), self._size
        weakref.finalize(values, lambda: setattr(Watched, "held", Watched.held - size))
        return values


@pytest.mark.slow
def test_an_export_of_eight_workers_holds_at_most_three_models(tmp_path, monkeypatch):
    """All workers are on one device, and one leaf is nearly the whole model: the hardest case.

    NumPy's allocations are traced. TensorStore's are not, and count as four copies of each chunk.
    """
    rows = 2**17
    run, model, names = run_of(8, rows, devices=1), rows * 8 * 4, set()
    save(run, tmp_path, lambda state: state.params["scalar"].put(1, np.nan))
    opened = StoredState._open
    watch = lambda self, leaf: names.add(leaf.name.split(".")[0]) or Watched(opened(self, leaf))
    monkeypatch.setattr(StoredState, "_open", watch)
    monkeypatch.setattr(Watched, "most", 0)
    monkeypatch.delattr(checkpoint.Checkpoints, "restore")
    monkeypatch.setattr(loading, "SMALL", 0)
    loaded = training.load(tmp_path, run)
    del loaded._source.leaves.model_state["key"]  # a file cannot hold random keys
    portable.check_free(tmp_path / "mean.safetensors")  # imports the library
    tracemalloc.start()
    try:
        mean = loaded.portable("mean")
        portable.write(tmp_path / "mean.safetensors", mean)
        assert mean.checksum
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert names == {"params", "model_state"}
    assert model < peak < 1.5 * model
    assert 0 < 4 * Watched.most <= 1.5 * model
