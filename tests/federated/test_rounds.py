"""The engine: what clients do in a round, what they send, and what a run keeps of them."""

import json
import shutil

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import Workers, rules, traffic
from jaxdist.federated import Cohort, Plan
from jaxdist.training import Run, create, train
from jaxdist.training.advance import make_advance
from jaxdist.training.due import traffic_of
from jaxdist.training.state import abstract
from jaxdist.training.ways import EveryStep
from tests.federated.problems import (
    SIZES,
    D,
    dataset,
    federated_run,
    leaves,
    models,
    network,
    parts,
)
from tests.processes import run_processes
from tests.training.tiny_runs import saved


@pytest.mark.slow
def test_one_step_of_all_clients_is_average_gradients():
    """Eight clients of as many examples, which are one batch: FedAvg is the rule's run."""
    data, clients = dataset(64), np.split(np.arange(64), 8)
    options = {"clients": clients, "data": data, "batch_size": 8, "steps": 4, "rate": 0.3}
    run = federated_run(cohort=8, local_steps=1, **options)
    workers = Workers.create(8, devices=jax.devices()[:1])
    tx = rules.compose(optax.sgd(0.3), "average_gradients", workers.axis)
    common = {"task": run.task, "dataset": data, "shards": clients, "batch_size": 8}
    way = {"rule": "average_gradients", "way": EveryStep(), "seed": run.seed, "steps": 4}
    plain = Run(workers=workers, tx=tx, **common, **way)
    state = create(plain)
    advance = make_advance(plain, traffic_of(plain))
    for done, got in enumerate(models(run)[0]):
        want = leaves(jax.tree.map(lambda x: x[0], state.params))
        for a, b in zip(got, want, strict=True):
            np.testing.assert_allclose(a, b, 1e-6, 1e-6)
        if done < 4:
            _, state, *_ = advance(state, done)


def round_hlo(run):
    program, inputs = run.way.program(run), run.way.inputs(run)
    return program.lower(*inputs).compile().as_text()


@pytest.mark.slow
def test_a_round_is_one_all_reduce():
    """Read from the compiled program of 8 devices, with the bytes that the log counts."""
    run = federated_run("scaffold", devices=8)
    sent = traffic.compiled(round_hlo(run))
    numbers = sum(x.size for x in leaves(create(run).extra["server"].params))
    assert [(c.kind, c.bytes) for c in sent] == [("all-reduce", 4 * (2 * numbers + 4))]
    assert traffic_of(run).at(3) == sent
    assert traffic_of(run).bytes_sent(0, 5) == 5 * sent[0].sent


@pytest.mark.slow
def test_a_client_that_is_not_finite_is_left_out_and_counted():
    """As if it had dropped out; what it keeps stays as it was."""
    data = dataset()
    bad = federated_run("scaffold", data=data, devices=2)
    plan = bad.way.plan(bad)
    every = np.concatenate([plan.cohort.draw(plan.sizes, 3, t) for t in range(5)])
    client = int(np.bincount(every).argmax())
    drawn = int((every == client).sum())
    assert drawn > 2
    data.train.x[parts()[client]] = np.inf
    out = federated_run("scaffold", dropped=(client,), devices=2)
    (got, state), (want, other) = models(bad), models(out)
    for a, b in zip(got[-1], want[-1], strict=True):
        np.testing.assert_allclose(a, b, 1e-6, 1e-6)
    assert [int(s.extra["server"].left_out) for s in (state, other)] == [drawn, 0]
    home, row = (of[client] for of in plan.homes)
    assert all(
        (np.asarray(x)[home, row] == 0).all() for x in jax.tree.leaves(state.extra["clients"])
    )
    seen = {*every.tolist()} - {client}
    kernels = np.asarray(state.extra["clients"]["head"]["kernel"])
    moved = {c for c in range(11) if kernels[plan.homes[0][c], plan.homes[1][c]].any()}
    assert moved == seen


def test_a_round_without_replies_changes_nothing():
    run = federated_run("fedavg", hyper={"momentum": 0.9}, clients=parts()[:2], cohort=2, steps=2)
    run.dataset.train.x[:] = np.nan
    points, state = models(run)
    for a, b in zip(points[0], points[-1], strict=True):
        np.testing.assert_array_equal(a, b)
    assert int(state.extra["server"].left_out) == 4
    assert all((np.asarray(m) == 0).all() for m in jax.tree.leaves(state.extra["server"].state))


def test_what_was_left_out_is_said_with_the_reason():
    """Once, for all workers, and not again while no more are."""
    way = federated_run("fedcurv").way
    lines = [{"left_out": [n] * 8, "nonfinite_workers": [*range(8)]} for n in (0, 2, 2, 5)]
    said = [way.warnings(*two) for two in zip(lines, [{}, *lines], strict=False)]
    why = "not finite, or U - F is below zero by more than rounding"
    left_out = [[f"left out {n} of the clients' replies: {why}"] for n in (2, 3)]
    assert said == [[], left_out[0], [], left_out[1]]
    assert way.warnings(lines[1] | {"uploads": 3}, {}) == left_out[0]
    assert "the model has learnt nothing" in way.warnings(lines[1] | {"uploads": 2}, {})[1]


def test_rounds_of_any_cohorts_share_a_program():
    run = federated_run("fedprox", cohort=4)
    way = run.way
    plan = way.plan(run)
    shapes = {
        (t.slots.real.shape, t.table.shape, t.rows.shape) for t in map(plan.tables, range(60))
    }
    assert len(shapes) <= 2


# who takes part


def test_cohorts_are_a_function_of_seed_and_round():
    cohort, sizes = Cohort(4), np.arange(1, 11)
    draws = [cohort.draw(sizes, 5, t) for t in range(2000)]
    assert all(len({*d.tolist()}) == 4 for d in draws)
    assert all((cohort.draw(sizes, 5, t) == draws[t]).all() for t in (7, 1999))
    assert (cohort.draw(sizes, 6, 7) != draws[7]).any()
    often = np.bincount(np.concatenate(draws), minlength=10) / 2000
    np.testing.assert_allclose(often, 0.4, atol=0.05)
    weighted = Cohort(1, "weighted")
    often = np.bincount([weighted.draw(sizes, 0, t)[0] for t in range(2000)], minlength=10) / 2000
    np.testing.assert_allclose(often, sizes / sizes.sum(), atol=0.04)


def test_each_worker_gets_about_as_much_to_do():
    """Largest first: no worker has more than the least one and its last client together."""
    plan = Plan(parts(), Cohort(9), 3, 4, epochs=2)
    for t in range(20):
        loads = [plan.local_steps[clients] for clients in plan.assigned(t)]
        totals = [int(load.sum()) for load in loads]
        assert max(totals) - min(totals) <= min(loads[int(np.argmax(totals))])
        drawn = np.sort(np.concatenate(plan.assigned(t)))
        np.testing.assert_array_equal(drawn, plan.cohort.draw(plan.sizes, 0, t))
    stays = Plan(parts(), Cohort(9), 3, 4, stays=True)
    homes = np.full(11, -1)
    for t in range(20):
        for worker, clients in enumerate(stays.assigned(t)):
            assert ((homes[clients] == -1) | (homes[clients] == worker)).all()
            homes[clients] = worker


def test_batches_hold_every_example_once_an_epoch():
    plan = Plan(parts(), Cohort(6), 2, 4, epochs=3)
    for client, size in enumerate(SIZES):
        table = plan.examples(2, client)
        assert table.shape == (plan.local_steps[client], 4) == (3 * -(-size // 4), 4)
        for epoch in np.split(table, 3):
            assert sorted(epoch[epoch >= 0].tolist()) == list(range(size))
            assert (epoch[:-1] >= 0).all()
    few = Plan(parts(), Cohort(6), 2, 4, steps=1)
    assert few.examples(0, 1).shape == (1, 4)
    whole = Plan(parts(), Cohort(6), 2, 4, steps=1, whole=True)
    assert sorted(x for x in whole.examples(0, 1).ravel().tolist() if x >= 0) == list(range(14))
    np.testing.assert_array_equal(whole.examples(0, 1)[:1], few.examples(0, 1))


# what is kept


def lines(folder):
    read = map(json.loads, (folder / "metrics.jsonl").read_text().splitlines())
    times = ("seconds", "train_seconds", "steps_per_second", "input_wait")
    return [{k: v for k, v in line.items() if k not in times} for line in read]


def long_run(**options):
    defaults = {"steps": 8, "checkpoint_every": 3, "devices": 4, "momentum": 0.5}
    return federated_run("scaffold", **defaults | options)


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    folder = tmp_path_factory.mktemp("whole")
    summary = train(long_run(), folder, progress=False)
    return folder, saved(long_run(), folder), summary


@pytest.mark.slow
def test_the_run_says_what_happened(whole):
    folder, _, summary = whole
    assert summary["rule"] == "scaffold"
    assert summary["bytes_sent_per_worker"] == traffic_of(long_run()).bytes_sent(0, 8)
    numbers = sum(x.size for x in jax.tree.leaves(abstract(long_run()).extra["server"].params))
    assert (summary["uploads"], summary["uplink_bytes"]) == (8 * 6, 8 * 6 * 2 * 4 * numbers)
    plan, last = long_run().way.plan(long_run()), lines(folder)[-2]
    drawn = plan.cohort.draw(plan.sizes, 3, 7)
    assert last["step"] == 8
    assert sum(last["clients"]) == 6
    assert sum(last["client_steps"]) == plan.local_steps[drawn].sum()
    assert last["consensus_distance"] == 0
    assert last["left_out"] == [0] * 8
    np.testing.assert_allclose(last["epoch"], 8 / plan.rounds_per_epoch, rtol=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("devices", [4, 1])
def test_what_the_last_checkpoint_does_not_have_is_done_again(whole, devices, tmp_path):
    """Bitwise, the clients' states too, and in another layout all but rounding.

    A run that is killed within a round is in `test_store`.
    """
    shutil.copytree(whole[0], tmp_path / "run")
    shutil.rmtree(tmp_path / "run" / "checkpoints" / "8")
    (tmp_path / "run" / "summary.json").unlink()
    train(long_run(devices=devices), tmp_path / "run", progress=False)
    state = saved(long_run(devices=devices), tmp_path / "run")
    if devices == 4:
        jax.tree.map(np.testing.assert_array_equal, state, whole[1])
        assert lines(tmp_path / "run") == lines(whole[0])
    jax.tree.map(lambda a, b: np.testing.assert_allclose(a, b, 2e-6, 1e-6), state, whole[1])


PROCESS = """
import sys
import jax
jax.config.update("jax_num_cpu_devices", 1)
jax.config.update("jax_numpy_rank_promotion", "raise")
from pathlib import Path
from jaxdist.training import multihost
multihost.initialize()
from tests.federated.test_rounds import long_run, train
train(long_run(num=2, devices=2, steps=4), Path(sys.argv[1]), progress=False)
"""


@pytest.mark.slow
def test_two_processes_are_one(tmp_path):
    """Each with a worker, of whose clients it reads the examples."""
    for status, said in run_processes(2, PROCESS, tmp_path / "two"):
        assert status == 0, said
    one = long_run(num=2, devices=2, steps=4)
    train(one, tmp_path / "one", progress=False)
    pair = (saved(one, tmp_path / name) for name in ("one", "two"))
    jax.tree.map(lambda a, b: np.testing.assert_allclose(a, b, 1e-6, 1e-6), *pair)
    told = [lines(tmp_path / name)[-2] for name in ("one", "two")]
    for name in ("clients", "client_steps", "left_out", "bytes_sent", "epoch"):
        assert told[0][name] == told[1][name]


# what is refused


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"cohort": 12}, "cohort=12: allowed are integers to 11, the clients"),
        ({"cohort": 0}, "cohort=0: allowed are integers from 1"),
        ({"dropped": (11,)}, r"dropped=\(11,\): allowed are clients from 0 to 10"),
        ({"dropped": tuple(range(11))}, "allowed is not every client"),
        ({"local_epochs": 0}, "local_epochs=0: allowed are integers from 1"),
        ({"local_steps": 0}, "local_steps=0: allowed are integers from 1"),
        ({"clients": [np.arange(9), np.arange(0), np.arange(9, 90)]}, "client 1 has no example"),
        ({"microbatches": 2}, "microbatches: allowed in federated rounds is its default"),
        ({"algorithm": "fednova", "momentum": None}, "allowed as the clients' optimizer is sgd"),
        ({"algorithm": "fednova", "hyper": {"mu": 0.1}, "momentum": 0.5}, "mu=0.1: allowed with"),
        ({"algorithm": "scaffold", "elastic": True}, "elastic=True: allowed are algorithms"),
    ],
)
def test_what_cannot_be_run_is_refused(options, message):
    with pytest.raises(ValueError, match=message):
        federated_run(**{"cohort": 2} | options)


def test_a_model_with_batch_norm_is_refused():
    def init(key):
        return network().init(key)[0], {"norm": {"mean": jnp.zeros(D), "var": jnp.ones(D)}}

    model = network()._replace(init=init)
    with pytest.raises(
        ValueError, match="allowed in federated rounds are models without BatchNorm"
    ):
        federated_run(model=model)
