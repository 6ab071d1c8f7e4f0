"""Muon, weight decay of matrices only, and the warmup-stable-decay schedule."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from flax.traverse_util import flatten_dict, unflatten_dict

from jaxdist import models, optimizers
from jaxdist.config import component
from jaxdist.config.optimizers import by_step, warmup_stable_decay
from jaxdist.optimizers import roles
from jaxdist.trees import path_name
from tests.oracles import muon as oracle

SHAPES = {
    "blocks/stacked/qkv_by_head/kernel": (2, 4, 6),
    "blocks/stacked/qkv_by_head/bias": (2, 6),
    "blocks/stacked/norm1/scale": (2, 4),
    "conv/kernel": (2, 2, 3, 5),
    "embed/embedding": (7, 4),
    "head/kernel": (4, 7),
}
RATES = np.array([0.1, 0.3, 0.2])
RANDOM = np.random.default_rng(0)
START = {name: RANDOM.normal(size=shape) for name, shape in SHAPES.items()}
GRADIENTS = {name: RANDOM.normal(size=(3, *shape)) for name, shape in SHAPES.items()}


def trained(optimizer):
    """The parameters after three steps, with the learning rate applied as the trainer does."""
    tx = optax.chain(optimizer(1.0), by_step(lambda step: jnp.asarray(RATES)[step]))
    tree = lambda flat: unflatten_dict({k: np.float32(x) for k, x in flat.items()}, sep="/")

    @jax.jit
    def step(params, state, gradient, t):
        updates, state = tx.update(gradient, state, params, step=t)
        return optax.apply_updates(params, updates), state

    params = tree(START)
    state = jax.jit(tx.init)(params)
    for t in range(3):
        params, state = step(params, state, tree({k: g[t] for k, g in GRADIENTS.items()}), t)
    return flatten_dict(params, sep="/")


def by_adam(name, decay):
    return oracle.adamw(START[name], GRADIENTS[name], RATES, decay)


def test_muon_orthogonalises_each_hidden_matrix_and_leaves_the_rest_to_adam():
    found = trained(component("optimizer", "muon", weight_decay=0.5))
    scanned, bias, scale, conv, embedding, head = SHAPES
    layers = [oracle.muon(START[scanned][i], GRADIENTS[scanned][:, i], RATES, 0.5) for i in (0, 1)]
    flat = oracle.muon(START[conv].reshape(12, 5), GRADIENTS[conv].reshape(3, 12, 5), RATES, 0.5)
    expected = {scanned: np.stack(layers), conv: flat.reshape(SHAPES[conv])}
    expected |= {name: by_adam(name, 0.5) for name in (embedding, head)}
    expected |= {name: by_adam(name, 0.0) for name in (bias, scale)}
    for name in SHAPES:
        np.testing.assert_allclose(found[name], expected[name], atol=2e-5, err_msg=name)


@pytest.mark.parametrize("options", [{}, {"decay": "matrices"}])
def test_adamw_spares_norms_and_biases_only_if_asked(options):
    found = trained(component("optimizer", "adamw", b2=0.95, weight_decay=0.5, **options))
    for name in SHAPES:
        spared = options and name.endswith(("bias", "scale"))
        expected = by_adam(name, 0.0 if spared else 0.5)
        np.testing.assert_allclose(found[name], expected, atol=2e-5, err_msg=name)


def selected(choose, params):
    """The last two names of the paths that are chosen."""
    leaves = jax.tree_util.tree_leaves_with_path(params)
    return {path_name(path[-2:]) for path, x in leaves if choose(path, x)}


@pytest.mark.parametrize("scan", [False, True])
def test_the_same_parameters_are_selected_with_and_without_scan(scan):
    model = models.transformer((4,), 8, width=8, depth=1, heads=2, tied=False, scan=scan)
    params, _ = jax.eval_shape(model.init, jax.random.key(0))
    hidden = {f"{name}/kernel" for name in ("qkv_by_head", "out", "up", "down")}
    assert selected(roles.is_hidden_matrix, params) == hidden
    outer = {"embed/embedding", "positions/embedding", "head/kernel"}
    assert selected(roles.is_matrix, params) == hidden | outer


def test_the_names_of_other_libraries_are_recognised():
    stack = np.ones((2, 4))
    params = {"LayerNorm_0": {"weight": stack}, "ln_f": {"g": stack}, "lm_head": {"w": stack}}
    params["linear"] = {"w": np.ones((2, 4, 4)), "b": stack}
    assert selected(roles.is_matrix, params) == {"linear/w", "lm_head/w"}
    assert selected(roles.is_hidden_matrix, params) == {"linear/w"}


def test_muon_refuses_a_model_without_a_hidden_matrix():
    with pytest.raises(ValueError, match=r"no hidden matrix.*Use adamw"):
        optimizers.muon(0.1).init({"head": {"kernel": np.ones((4, 2))}})


@pytest.mark.parametrize(
    ("options", "steps", "fractions"),
    [
        ({}, [0, 4, 36, 40], [0, 1, 1, 0.1]),
        ({"warmup": 0.0, "decay": 1.0, "final": 0.0}, [0, 40], [1, 0]),
        ({"warmup": 0.25, "decay": 0.0}, [0, 10], [0, 1]),
        ({"warmup": 0.25, "decay": 0.75}, [0, 10, 40], [0, 1, 0.1]),
    ],
)
def test_warmup_stable_decay_is_linear_between_its_corners(options, steps, fractions):
    rates = jax.jit(jax.vmap(warmup_stable_decay(0.5, 40, **options)))(np.arange(45))
    np.testing.assert_allclose(rates, 0.5 * np.interp(np.arange(45), steps, fractions), atol=1e-6)


@pytest.mark.parametrize(
    ("slot", "name", "options", "message"),
    [
        ("schedule", "warmup_stable_decay", {"warmup": 0.5, "decay": 0.6}, "overlap"),
        ("schedule", "warmup_stable_decay", {"decay": 100}, "decay=100"),
        ("optimizer", "adamw", {"decay": "kernels"}, "'kernels'"),
        ("optimizer", "muon", {"iterations": 0}, "iterations=0"),
        ("optimizer", "muon", {"clip": -1.0}, "clip=-1"),
    ],
)
def test_bad_options_are_refused(slot, name, options, message):
    with pytest.raises(ValueError, match=message):
        component(slot, name, **options)(*((0.1, 10) if slot == "schedule" else (0.1,)))
