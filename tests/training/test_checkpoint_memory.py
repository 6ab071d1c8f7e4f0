"""The host memory of saves and restores: few arrays in flight, and no copy for the digest."""

import types

import jax
import numpy as np
import pytest
from orbax.checkpoint._src.serialization import limits

from jaxdist import Workers
from jaxdist.training import checkpoint, digest, saving
from jaxdist.training.state import TrainState
from jaxdist.training.ways import EveryStep

LEAVES, SHAPE = 6, (2, 64, 64)
SHARD = 64 * 64 * 4


def run_and_state(devices):
    """A state of equal leaves on this many devices, and as much of a run as checkpoints need."""
    workers = Workers.create(2, devices=jax.devices()[:devices])
    values = np.random.default_rng(0).standard_normal((LEAVES, *SHAPE), np.float32)
    own = dict(zip("abcdef", values, strict=True)), {}, {}, np.zeros(2, np.int32)
    shared = jax.device_put((np.int32(1), np.zeros(2, np.uint32)), workers.replicated)
    state = TrainState(*shared, *jax.device_put(own, workers.shardings(own)))
    shapes = jax.tree.map(
        lambda x: jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=x.sharding), state
    )
    run = types.SimpleNamespace(
        workers=workers,
        abstract=shapes,
        description={},
        completed=dict,
        elastic=False,
        way=EveryStep(),
    )
    return run, state


def test_the_digest_takes_no_copy_of_the_state():
    run, state = run_and_state(2)
    compiled = digest.programs(run)["digest"].compile()
    assert compiled.memory_analysis().temp_size_in_bytes < SHARD / 4
    expected = [np.asarray(x).view(np.uint32).sum(dtype=np.uint32) for x in jax.tree.leaves(state)]
    assert digest.digest(state) == expected


@pytest.mark.parametrize(("saved_on", "restored_on"), [(2, 1), (1, 2)])
def test_one_array_at_a_time_in_any_layout(tmp_path, monkeypatch, saved_on, restored_on):
    """Saved on one device, a chunk holds both workers: more than a shard of the other layout."""
    monkeypatch.setattr(checkpoint, "IN_FLIGHT", 1)
    in_flight, reserve = [], limits.LimitInFlightBytes.wait_for_bytes

    async def watched(self, requested):
        await reserve(self, requested)
        in_flight.append(self.max_bytes - self._available_bytes)

    monkeypatch.setattr(limits.LimitInFlightBytes, "wait_for_bytes", watched)
    run, state = run_and_state(saved_on)
    with checkpoint.Checkpoints(tmp_path, run) as checkpoints:
        checkpoints.save(state, 1, {})
    assert SHARD <= max(in_flight) < 2.1 * SHARD
    in_flight.clear()
    with checkpoint.Checkpoints(tmp_path, run_and_state(restored_on)[0]) as checkpoints:
        restored = checkpoints.restore()
    assert SHARD <= max(in_flight) < 2.1 * SHARD
    jax.tree.map(np.testing.assert_array_equal, restored, state)


@pytest.mark.parametrize(
    ("size", "available", "waits"), [(2**30, 2**30, True), (2**30, 2**32, False), (2**20, 0, False)]
)
def test_a_large_save_is_awaited_if_a_second_state_does_not_fit(
    tmp_path, monkeypatch, size, available, waits
):
    def fail():
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(saving, "available_memory", lambda: available)
    manager = types.SimpleNamespace(save=lambda step, args: None, wait_until_finished=fail)
    saves = saving.Saves(tmp_path, lambda: None, lambda barrier: manager)
    if not waits:
        saves.start(1, None, size)
    with pytest.raises(saving.SaveError, match="No space left"):  # raised by whoever waits
        saves.start(1, None, size) if waits else saves.wait()
    saves.close()
