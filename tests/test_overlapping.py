"""Barriers round the steps that a late average spans: where they stand, and that numbers stay."""

import re

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import Workers, collectives, rules
from jaxdist.overlapping import LAUNCH, overlapped
from jaxdist.steps import at_step
from jaxdist.traffic import Traffic
from tests.pairwise import each_once

LATE = {  # all launch at step 2, and use it at step 4 or 5
    "lasgd": {"period": 3, "delay": 2},
    "dasgd": {"period": 3, "delay": 2},
    "streaming_diloco": {"period": 6, "fragments": 2, "delay": 2},
    "cocod": {"period": 3},
    "overlap_local_sgd": {"period": 3},
}
RNG = np.random.default_rng(0)
PARAMS = {name: RNG.normal(size=(4, 6, 6)).astype(np.float32) for name in "ab"}
BATCHES = [*RNG.normal(size=(5, 4, 6, 6)).astype(np.float32)]
LETTERS = {"dot_general": ".", "optimization_barrier": "|", "all_reduce": "s"}


def programs(rule, devices=4, joined=False, **more):
    """Steps 2 to 6, each with one matrix product, lowered as they are and overlapped; arguments."""
    inner = {"fsdp": 2} if devices == 8 else None
    workers = Workers.create(4, devices=jax.devices()[:devices], inner=inner)
    tx = rules.compose(optax.sgd(0.1), rule, workers.axis, **LATE[rule], **more)

    def steps(t, params, state, batches):
        for i, x in enumerate(batches):
            grads = {"a": x @ params["b"], "b": x * params["a"]}
            with at_step(2 + i):
                updates, state = tx.update(grads, state, params, step=t + i)
            params = optax.apply_updates(params, updates)
        return t + len(batches), (params, state)

    given = jnp.int32(2), *workers.put((PARAMS, jax.vmap(tx.init)(PARAMS), BATCHES))
    return *(workers.spmd(f).lower(*given) for f in (steps, overlapped(steps, joined))), given


def order(lowered):
    found = re.findall(rf"stablehlo\.({'|'.join(LETTERS)})", lowered.as_text())
    return re.sub("s+", "s", "".join(LETTERS[name] for name in found))


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "devices"), each_once(LATE, [8, 4, 2]))
def test_the_steps_in_between_stand_between_the_barriers(rule, devices):
    """The second launch is used in a later program: it spans the rest of this one."""
    plain, spanning, given = programs(rule, devices)
    assert order(plain) == ".s...s."
    assert order(spanning) == (".|s..|.|s.|" if "delay" in LATE[rule] else ".|s...||s.|")
    jax.tree.map(np.testing.assert_array_equal, spanning.compile()(*given), plain.compile()(*given))


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "devices"), each_once(LATE, [2, 4]))
def test_joined_a_launch_is_one_sum_of_the_same_numbers(rule, devices):
    plain, joined, given = programs(rule, devices, joined=True)
    assert order(joined) == order(programs(rule, devices)[1])
    assert joined.as_text().count("stablehlo.all_reduce") == 2
    jax.tree.map(np.testing.assert_array_equal, joined.compile()(*given), plain.compile()(*given))


def test_only_terms_of_one_type_are_joined():
    def launch(shared, *terms):
        with jax.named_scope(LAUNCH):
            return shared, collectives.sum(terms, "worker")

    terms = PARAMS["a"], np.full(4, 2**24 + 1, np.int32), PARAMS["b"][:, 0]
    program = Workers.create(4, devices=jax.devices()[:4]).spmd(overlapped(launch, joined=True))
    assert program.lower(0, *terms).as_text().count("stablehlo.all_reduce") == 2
    _, (a, whole, b) = program(0, *terms)
    assert whole.tolist() == [2**26 + 4] * 4
    np.testing.assert_allclose(a[0], terms[0].sum(0), atol=1e-6)
    np.testing.assert_allclose(b[0], terms[2].sum(0), atol=1e-6)


@pytest.mark.parametrize("compress", ["int8", "power_sgd(rank=1)"])
@pytest.mark.parametrize("devices", [8, 4])
def test_a_second_collective_is_not_put_off(compress, devices):
    plain, spanning, _ = programs("streaming_diloco", devices, compress=compress)
    assert order(spanning) == order(plain)


@pytest.mark.parametrize("rule", LATE)
def test_late_rules_are_known_as_such(rule):
    """Else their rounds end with the launch, and nothing is computed meanwhile."""
    tx = rules.compose(optax.sgd(0.1), rule, "worker", **LATE[rule])
    assert Traffic.of(tx, {name: x[0] for name, x in PARAMS.items()}, 4).delayed
