"""Choosing frozen parameters by their paths."""

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist.models import MODELS
from jaxdist.tasks import ACCURACY, Task, freeze
from jaxdist.tasks.split import bind, named


class Layers(NamedTuple):
    blocks: Any
    head: Any


def init(key):
    blocks = [{"kernel": jnp.full(2, i + 0.3), "bias": jnp.zeros(1)} for i in range(11)]
    return Layers(blocks, {"out": {"kernel": jnp.ones(3)}, "count": jnp.int32(7)}), {}


TASK = Task(init, None, None, ACCURACY)


def parts(task):
    return jax.eval_shape(lambda key: task.split.divide(task.init(key)[0], key), jax.random.key(0))


@pytest.mark.parametrize(
    ("patterns", "frozen"),
    [
        ("blocks/1", ["blocks/1/bias", "blocks/1/kernel"]),  # and not blocks/10
        (
            ["blocks/[23]/kernel", "head/count/"],
            ["blocks/2/kernel", "blocks/3/kernel", "head/count"],
        ),
        (["*", "!blocks"], ["head/count", "head/out/kernel"]),
        ("*0/bias", ["blocks/0/bias", "blocks/10/bias"]),
    ],
)
def test_patterns_divide_the_paths(patterns, frozen):
    trained, found = map(named, parts(freeze(TASK, patterns)))
    assert list(found) == frozen
    assert trained.keys() == named(jax.eval_shape(init, None)[0]).keys() - set(frozen)


def test_merging_gives_the_whole_model_in_its_own_types():
    split, params = freeze(TASK, ["blocks/0", "head"], jnp.bfloat16).split, init(None)[0]
    trained, frozen = split.divide(jax.device_get(params), None)
    assert trained.head == {}
    assert {x.dtype.name for x in jax.tree.leaves(frozen)} == {"bfloat16", "int32"}
    merged = split.merge(trained, frozen)
    assert jax.tree.map(lambda x: x.dtype, merged) == jax.tree.map(lambda x: x.dtype, params)
    assert isinstance(merged.blocks[0]["kernel"], np.ndarray)
    assert merged.blocks[0]["kernel"][0] == 0.30078125
    assert merged.blocks[1]["kernel"][0] == np.float32(1.3)


@pytest.mark.parametrize(
    ("patterns", "message"),
    [
        (["head", "body"], "'body' matches no parameter; the model has blocks, head"),
        (["*", "!tail"], "'!tail' matches no parameter"),
        ("", "'' matches no parameter"),
        ("*", "freezes every parameter"),
        (["*", "!head/count"], "freezes every parameter"),
        ("!head", "selects no parameter"),
        ([], "selects no parameter"),
    ],
)
def test_patterns_without_effect_or_that_leave_nothing_are_refused(patterns, message):
    with pytest.raises(ValueError, match=message):
        freeze(TASK, patterns)


def test_misuse_is_refused():
    with pytest.raises(ValueError, match="floating-point"):
        freeze(TASK, "head", jnp.int8)
    with pytest.raises(ValueError, match="frozen parameters already"):
        freeze(freeze(TASK, "head"), "blocks/0")
    with pytest.raises(ValueError, match="none were passed"):
        bind(freeze(TASK, "head"), None)


def test_a_single_block_of_a_scan_is_refused_with_the_remedy():
    model = MODELS["llama"]((4,), 8, width=8, depth=2, heads=2, kv_heads=1, scan=True)
    with pytest.raises(ValueError, match=r"matches no parameter.*--model.no_scan"):
        freeze(TASK._replace(init=model.init, model=model), "blocks/0")
