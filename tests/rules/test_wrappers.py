"""The table of docs/wrappers.md: optax's wrappers and optimizers with rules and flatness methods.

Five workers start at 0 and are pulled to optima that are symmetric about 3. A combination works if
they end at 3, and if a worker keeps the move that a sync gives it.
"""

import functools
import re
import warnings
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from optax import contrib

from jaxdist import flatness, rules

PAGE = Path(__file__).parents[2] / "docs" / "wrappers.md"
OPTIMA = np.array([-2.0, 1.0, 3.0, 5.0, 8.0], np.float32)
PERIOD, STEPS = 4, 8000
SGD, RULE = optax.sgd(0.02), rules.local_sgd("w", period=PERIOD)
ONLY_X, ONLY_Y = {"x": True, "y": False}, {"x": False, "y": True}
always = lambda step: step >= 0

WRAPPERS = {
    "MultiSteps": lambda tx: optax.MultiSteps(tx, 2),
    "apply_if_finite": lambda tx: optax.apply_if_finite(tx, 3),
    "conditionally_mask": lambda tx: optax.conditionally_mask(tx, always),
    "conditionally_transform": lambda tx: optax.conditionally_transform(tx, always),
    "masked": lambda tx: optax.masked(tx, ONLY_X),
    "partition": lambda tx: optax.partition({True: tx, False: SGD}, ONLY_X),
    "multi_transform": lambda tx: optax.multi_transform({True: tx, False: SGD}, ONLY_X),
    "selective_transform": lambda tx: optax.selective_transform(tx, freeze_mask=ONLY_Y),
    "flatten": optax.flatten,
    "named_chain": lambda tx: optax.named_chain(("only", tx)),
    "inject_hyperparams": lambda tx: optax.inject_hyperparams(lambda unused: tx)(1.0),
    "lookahead": lambda tx: optax.lookahead(tx, 2 * PERIOD, 0.5),
    "split_real_and_imaginary": contrib.split_real_and_imaginary,
    "sam": lambda tx: contrib.sam(tx, optax.sgd(0.01), opaque_mode=True),
    "mechanize": lambda tx: contrib.mechanize(tx, weight_decay=0.0, s_init=0.01),
    "schedule_free": lambda tx: contrib.schedule_free(tx, 0.02),
}
STAGES = {
    "clip_by_global_norm": optax.clip_by_global_norm(100.0),
    "ema": optax.ema(0.5),
    "apply_every": optax.apply_every(2),
    "reduce_on_plateau": contrib.reduce_on_plateau(min_scale=0.5),
    "zero_nans": optax.zero_nans(),
    "freeze": optax.freeze(ONLY_Y),
}
OPTIMIZERS = {
    "acprop": contrib.acprop(0.02),
    "ademamix": contrib.ademamix(0.02, b3=0.9),
    "simplified_ademamix": contrib.simplified_ademamix(0.005, b1=0.9),
    "adopt": contrib.adopt(0.02, b2=0.99),
    "galore": contrib.galore(0.02),
    "muon": contrib.muon(0.02),
    "sophia": contrib.sophia(0.02, gamma=1.0, weight_decay=0.0),
    "prodigy": contrib.prodigy(0.1, estim_lr0=0.1),
    "dadapt_adamw": contrib.dadapt_adamw(0.1, estim_lr0=0.1),
    "dog": contrib.dog(init_step=("distance", 0.1)),
    "dowg": contrib.dowg(),
    "momo": contrib.momo(0.02),
    "momo_adam": contrib.momo_adam(0.02),
    "polyak_sgd": optax.polyak_sgd(0.02, eps=1e-8),
    "lbfgs": optax.lbfgs(0.02, memory_size=2, linesearch=None),
    "scale_by_backtracking_linesearch": optax.chain(SGD, optax.scale_by_backtracking_linesearch(2)),
    "scale_by_zoom_linesearch": optax.chain(SGD, optax.scale_by_zoom_linesearch(2, 1.0)),
    "keep_params_nonnegative": optax.chain(SGD, optax.keep_params_nonnegative()),
    "dpsgd": contrib.dpsgd(0.02, 100.0, 0.0, 0),
    "differentially_private_aggregate": optax.chain(
        contrib.differentially_private_aggregate(100.0, 0.0, 0), SGD
    ),
    "schedule_free_sgd": contrib.schedule_free_sgd(0.02),
    "schedule_free_adamw": contrib.schedule_free_adamw(0.02),
    "cocob": contrib.cocob(),
    "madgrad": contrib.madgrad(0.02),
}


def local(name):
    """The row's transformation as a local optimizer, or within one."""
    if name in WRAPPERS:
        return WRAPPERS[name](SGD)
    return optax.chain(STAGES[name], SGD) if name in STAGES else OPTIMIZERS[name]


def outside(name):
    """The row's transformation around the rule, or after it."""
    if name in WRAPPERS:
        return WRAPPERS[name](optax.chain(SGD, RULE))
    return optax.chain(SGD, RULE, STAGES[name])


def start(name):
    x = {"x": jnp.zeros(1), "y": jnp.zeros(1)}
    return optax.LookaheadParams.init_synced(x) if name == "lookahead" else x


def step(name, tx, params, state, optimum, gain=1.0):
    loss = lambda p: gain * 0.5 * jnp.sum((p["x"] - optimum) ** 2 + p["y"] ** 2)
    value, grad = jax.value_and_grad(loss)(getattr(params, "fast", params))
    extra = {"grad_fn": lambda p, i: jax.grad(loss)(p)}
    if name.endswith("linesearch"):
        extra = {"value": value, "grad": grad, "value_fn": loss}
    elif name in OPTIMIZERS or name in STAGES:
        extra |= {"value": value, "obj_fn": loss}
    elif name in ("lookahead", "split_real_and_imaginary"):
        extra = {}
    if name in ("dpsgd", "differentially_private_aggregate"):
        grad = jax.tree.map(lambda g: g[None], grad)  # of one example
    updates, state = tx.update(grad, state, params, **extra)
    return optax.apply_updates(params, updates), state


def workers(name, tx):
    """`run(optima, steps, quiet)`: each worker's x, with zero gradients from step `quiet` on."""

    def run(optimum, steps, quiet):
        body = lambda t, carry: step(name, tx, *carry, optimum, jnp.float32(t < quiet))
        params, _ = jax.lax.fori_loop(0, steps, body, (start(name), tx.init(start(name))))
        return getattr(params, "fast", params)["x"][0]

    return jax.jit(jax.vmap(run, (0, None, None), axis_name="w"))


def caught(function, *args):
    """The function's result, and the messages of its warnings."""
    with warnings.catch_warnings(record=True) as found:
        warnings.simplefilter("always", UserWarning)
        return function(*args), [str(w.message) for w in found if w.category is UserWarning]


def ends_at_3(run, optima=OPTIMA):
    return np.allclose(run(optima, STEPS, STEPS), 3, atol=0.1)


def kept(run):
    """The share of the first sync's move that the first worker still has three steps later."""
    alike = np.full_like(OPTIMA, OPTIMA[0])  # then the sync moves nobody
    move = lambda t: np.asarray(run(OPTIMA, t, PERIOD))[0] - np.asarray(run(alike, t, PERIOD))[0]
    return move(2 * PERIOD - 1) / move(PERIOD)


def outcome(name, tx, *, syncs=True, compiled=True):
    """What happens with this transformation, in the words of the table."""
    try:
        traced, warned = caught(workers(name, tx).trace, OPTIMA, STEPS, STEPS)
    except (TypeError, ValueError):
        return "raises"
    if warned:
        return "warns"
    if compiled:
        run = traced.lower().compile()
        if not ends_at_3(run, np.full_like(OPTIMA, 3)):
            return "does not converge"
        if syncs and abs(kept(run) - 1) > 0.01:
            return "undoes syncs"
        if syncs and not ends_at_3(run):
            return "biased"
    return "`check_order`" if caught(rules.check_order, tx.init(start(name)))[1] else "works"


@functools.cache
def table():
    """The three cells of the page's table, by each name in its first column."""
    rows = re.findall(r"^\| (`.*)\|$", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
    cells = [row.split(" | ") for row in rows]
    return {name: row[1:4] for row in cells for name in re.findall(r"`(\w+)`", row[0])}


def test_the_page_lists_the_tested_rows():
    assert table().keys() == {*WRAPPERS, *STAGES, *OPTIMIZERS}
    assert {cell for name in OPTIMIZERS for cell in table()[name][1:]} == {"n/a"}


@pytest.mark.slow
@pytest.mark.parametrize("name", [*WRAPPERS, *STAGES, *OPTIMIZERS])
def test_in_the_local_optimizer(name):
    tx = rules.compose(local(name), "local_sgd", "w", period=PERIOD)
    assert outcome(name, tx) == table()[name][0]


@pytest.mark.slow
@pytest.mark.parametrize("name", [*WRAPPERS, *STAGES])
def test_around_or_after_the_rule(name):
    assert outcome(name, outside(name)) == table()[name][1]


FLAT = {
    "sam": functools.partial(flatness.sam, rho=0.01),
    "lpf": functools.partial(flatness.lpf, gamma=0.001),
    "entropy_sgd": functools.partial(flatness.entropy_sgd, num_steps=1, noise_std=0.0),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", [*WRAPPERS, *STAGES])
def test_around_or_before_a_flatness_method(name):
    """SAM is run; the other two compile slowly, and are traced where a warning is due."""
    for method in FLAT if table()[name][2] == "warns" else ["sam"]:
        wrap = FLAT[method]
        tx = WRAPPERS[name](wrap(SGD)) if name in WRAPPERS else optax.chain(STAGES[name], wrap(SGD))
        assert outcome(name, tx, syncs=False, compiled=method == "sam") == table()[name][2], method


@pytest.mark.slow
@pytest.mark.parametrize("method", FLAT)
def test_accumulating_inside_a_flatness_method_trains_on_every_micro_batch(method):
    tx = FLAT[method](optax.MultiSteps(optax.sgd(0.2), 2))
    body = lambda t, carry: step("", tx, *carry, 10.0 * (t % 2))
    params, _ = jax.lax.fori_loop(0, STEPS, body, (start(""), tx.init(start(""))))
    np.testing.assert_allclose(params["x"], 5, atol=0.02)


@pytest.mark.parametrize("name", ["schedule_free_sgd", "cocob", "madgrad"])
def test_an_optimizer_that_undoes_syncs_is_reported_early_and_the_remedy_works(name):
    plain = optax.chain(OPTIMIZERS[name], RULE)
    run = workers(name, plain)
    share, warned = caught(kept, run)
    assert share < 0.8
    assert "comes before a rule" in warned[0]
    with pytest.warns(UserWarning, match="comes before a rule"):
        rules.compose(OPTIMIZERS[name], "local_sgd", "w").init(start(name))
    assert ends_at_3(workers(name, rules.compose(OPTIMIZERS[name], "average_gradients", "w")))
    reset = rules.compose(OPTIMIZERS[name], "local_sgd", "w", period=PERIOD, reset_inner=True)
    assert kept(workers(name, reset)) == pytest.approx(1, abs=0.01)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["mechanize", "prodigy", "dowg"])
def test_tuned_learning_rates_bias_the_average_unless_gradients_are_averaged(name):
    right, warned = caught(ends_at_3, workers(name, optax.chain(local(name), RULE)))
    assert not right
    assert "separate learning rate" in warned[0]
    assert ends_at_3(workers(name, rules.compose(local(name), "average_gradients", "w")))


@pytest.mark.parametrize(("length", "aligned"), [(2, True), (3, False)])
def test_transparent_sam_keeps_only_syncs_at_the_end_of_its_cycle(length, aligned):
    sam = contrib.sam(SGD, optax.sgd(0.01), sync_period=length)
    tx = rules.compose(optax.chain(optax.identity(), sam), "local_sgd", "w", period=PERIOD)
    share, warned = caught(kept, workers("sam", tx))
    assert (abs(share - 1) < 0.01) == aligned
    assert ["middle of SAM's cycle" in message for message in warned] == [True] * (not aligned)


def test_lookahead_around_a_rule_undoes_syncs_within_its_cycle_and_is_reported():
    tx = optax.lookahead(optax.chain(SGD, RULE), PERIOD + 1, 0.5)
    with pytest.warns(UserWarning, match=r"lookahead\(sync_period=5\)"):
        assert kept(workers("lookahead", tx)) == pytest.approx(0.5, abs=0.01)


@pytest.mark.parametrize("rule", ["diloco", "mgrawa", "dpsgd", "lasgd"])
def test_other_rules_report_a_misaligned_cycle_too(rule):
    sam = contrib.sam(SGD, optax.sgd(0.01), sync_period=3)
    with pytest.warns(UserWarning, match="middle of SAM's cycle"):
        workers("sam", rules.compose(sam, rule, "w", period=PERIOD)).trace(OPTIMA, 1, 1)


def test_workers_that_add_the_same_private_noise_are_reported_and_the_remedy_works():
    tx = rules.compose(contrib.dpsgd(0.02, 1.0, 1.0, 0), "local_sgd", "w")
    state = jax.vmap(tx.init)(jnp.zeros((3, 2)))
    with pytest.warns(UserWarning, match="the same noise"):
        rules.metrics(state)
    state = optax.tree.set(state, rng_key=jax.random.split(jax.random.key(0), 3))
    assert caught(rules.metrics, state)[1] == []
    assert caught(rules.metrics, tx.init(jnp.zeros(2)))[1] == []


def test_numpy_parameters_in_double_precision_are_accepted():
    state = rules.diloco("w").init({"x": np.ones(2)})
    assert {x.dtype for x in jax.tree.leaves(state)} <= {np.dtype("float32"), np.dtype("int32")}


AVERAGE = rules.average_gradients("w")
CLIP = optax.clip(1.0)


@pytest.mark.parametrize(
    ("tx", "message"),
    [
        (rules.compose(flatness.sam(SGD), "average_gradients", "w"), "workers never sync"),
        (rules.compose(optax.chain(CLIP, flatness.sam(SGD)), "diloco", "w"), "clip before"),
        (optax.named_chain(("a", SGD), ("b", RULE), ("c", CLIP)), "comes after a rule"),
        (optax.chain(optax.chain(SGD, RULE), optax.adam(0.1)), "comes after a rule"),
        (optax.apply_if_finite(optax.chain(AVERAGE, SGD), 3), "apply_if_finite is around"),
        (flatness.sam(rules.compose(SGD, "average_gradients", "w")), None),
        (optax.chain(AVERAGE, flatness.sam(optax.chain(AVERAGE, SGD))), None),
        (optax.chain(CLIP, flatness.sam(optax.chain(CLIP, SGD))), None),
        (optax.chain(optax.identity(), flatness.sam(SGD), RULE, optax.identity()), None),
        (optax.MultiSteps(optax.chain(flatness.sam(SGD), RULE), 1), None),
        (optax.chain(AVERAGE, optax.apply_if_finite(optax.adam(0.1), 3)), None),
        (
            optax.chain(optax.masked(optax.chain(SGD, RULE), ONLY_X), optax.masked(SGD, ONLY_Y)),
            None,
        ),
    ],
)
def test_update_warns_about_wrong_orders_only(tx, message):
    trace = workers("", tx).trace
    if message is None:
        assert caught(trace, OPTIMA, 1, 1)[1] == []
    else:
        with pytest.warns(UserWarning, match=message) as found:
            trace(OPTIMA, 1, 1)
        assert found[0].filename == __file__


def test_check_order_reads_named_chains_and_accepts_measurements_after_a_rule():
    state = optax.named_chain(("rule", RULE), ("optimizer", SGD)).init(start(""))
    with pytest.warns(UserWarning, match="comes after a rule"):
        rules.check_order(state)
    state = optax.chain(SGD, RULE, optax.snapshot("norm", optax.tree.norm)).init(start(""))
    assert caught(rules.check_order, state)[1] == []
