"""Every strategy against its oracle, and what holds for all of them."""

import inspect

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jaxdist.active import STRATEGIES, Strategy, View, choose
from jaxdist.names import make_one
from tests.active.views import C, D, K, N, each, views
from tests.oracles import active as oracles

CASES = {name: make() for name, make in STRATEGIES.items()}
CASES["poal"] = STRATEGIES["poal"](fronts=2, draws=2000)  # more than there are sets
OF_ORACLE = {"poal": {"of_each": 2}}


@pytest.mark.slow
@pytest.mark.parametrize("name", STRATEGIES)
def test_oracle(name):
    view = views()
    found = choose(CASES[name], view, K)
    for own, one in zip(found, each(view), strict=True):
        np.testing.assert_array_equal(
            own, getattr(oracles, name)(one, K, **OF_ORACLE.get(name, {}))
        )


@pytest.mark.parametrize("name", sorted({*STRATEGIES} - {"random", "badge"}))  # which draw examples
def test_permuting_the_pool_permutes_the_answer(name):
    view = views(1)
    order = np.random.default_rng(0).permutation(N)
    permuted = view._replace(
        **{
            field: x[:, :, order] if field in ("committee", "rankings") else x[:, order]
            for field, x in view._asdict().items()
            if field != "key"
        }
    )
    for a, b in zip(choose(CASES[name], view, K), choose(CASES[name], permuted, K), strict=True):
        assert {*a} == {*order[b]}


@settings(max_examples=15, deadline=None, database=None)
@given(
    st.sampled_from(sorted(STRATEGIES)), st.integers(0, 99), st.integers(3, N - K), st.booleans()
)
def test_k_different_allowed_examples_come_back(name, seed, labelled, broken):
    """Also where all examples are alike, and where a model gives no numbers."""
    view = views(seed, labelled)
    if broken:
        fill = lambda x, value: np.full_like(x, value)
        view = view._replace(
            probs=fill(view.probs, np.nan),
            committee=fill(view.committee, 1 / C),
            features=fill(view.features, 0),
            deviations=fill(view.deviations, np.nan),
        )
    found = jax.vmap(CASES[name].select, in_axes=(0, None))(view, K)  # `choose` refuses NaN
    for own, allowed in zip(np.asarray(found), view.allowed, strict=True):
        assert len({*own.tolist()}) == K
        assert allowed[own].all()


def test_what_a_strategy_needs_is_asked_for_by_name():
    view = next(each(views()))
    for name, strategy in CASES.items():
        for need in strategy.needs:
            with pytest.raises(ValueError, match=f"view.{need}=None: allowed is what {name}"):
                choose(strategy, view._replace(**{need: None}), K)
        assert {*strategy.needs} <= {*View._fields}, name


def test_a_name_has_all_options():
    for name, strategy in CASES.items():
        assert make_one(STRATEGIES, strategy.name, Strategy, "--strategy").name == strategy.name
        assert all(f"{o}=" in strategy.name for o in inspect.signature(STRATEGIES[name]).parameters)


def test_one_broken_example_changes_no_other():
    """Not a number, or infinite: it is the last to be chosen."""
    view = next(each(views()))
    picked = CASES["product"].select(view, K).tolist()
    broken = next(i for i in np.flatnonzero(view.allowed) if i not in picked)
    for value in (np.nan, np.inf):
        features = view.features.copy()
        features[broken] = value
        found = CASES["product"].select(view._replace(features=features), K)
        assert found.tolist() == picked


def test_random_takes_all_equally_often():
    view = next(each(views()))
    one = lambda key: CASES["random"].select(view._replace(key=key), K)
    times = np.bincount(np.ravel(jax.vmap(one)(jax.random.split(view.key, 4000))), minlength=N)
    wanted = np.where(view.allowed, 4000 * K / view.allowed.sum(), 0)
    assert np.abs(times - wanted).max() < 5 * np.sqrt(wanted.max())


def test_more_than_there_are_is_refused():
    with pytest.raises(ValueError, match=r"k=15: allowed are integers to 14, the examples that"):
        choose(CASES["entropy"], views(), 15)


@pytest.mark.parametrize("answer", [[0, 0], [0, 2], [0]])
def test_a_strategy_of_ones_own_is_checked(answer):
    own = Strategy("own", {}, lambda view, k: jnp.array(answer))
    allowed = jnp.array([True, True, False])
    with pytest.raises(ValueError, match=r"own: select\(view, k\)=.*: allowed are 2 different ex"):
        choose(own, View(jax.random.key(0), allowed, jnp.full(3, -2)), 2)


@pytest.mark.parametrize(
    ("name", "options", "words"),
    [
        ("bald", {"num": 1}, "num=1: allowed are integers from 2"),
        ("noise_stability", {"scale": 1e-6}, "scale=1e-06: allowed are finite numbers from 1e-05"),
        ("noise_stability", {"per": "filter"}, "per='filter': allowed are 'leaf', 'model'"),
        ("noise_stability", {"num": 0}, "num=0: allowed are integers from 1"),
        ("poal", {"fronts": 0}, "fronts=0: allowed are integers from 1"),
        ("poal", {"draws": 0}, "draws=0: allowed are integers from 1"),
    ],
)
def test_wrong_options(name, options, words):
    with pytest.raises(ValueError, match=words):
        STRATEGIES[name](**options)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["core_set", "badge", "noise_stability", "poal"])
def test_memory_is_linear_in_the_pool(name):
    def needed(n):
        shapes = {"probs": (n, C), "features": (n, D), "deviations": (n, C)}
        fields = {f: jax.ShapeDtypeStruct(shape, jnp.float32) for f, shape in shapes.items()}
        marks = [jax.ShapeDtypeStruct((n,), kind) for kind in (bool, jnp.int32)]
        view = View(jax.eval_shape(lambda: jax.random.key(0)), *marks, **fields)
        select = STRATEGIES[name]().select
        return select.lower(view, 10).compile().memory_analysis().temp_size_in_bytes

    small, large = needed(20_000), needed(40_000)
    assert large < 2.05 * small
    assert large < 40_000 * 4 * 100
