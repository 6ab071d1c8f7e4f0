"""No program of a run needs more memory on a device when there are more workers and devices."""

import logging
import re

import jax
import pytest

from jaxdist.preflight.programs import around_the_step, compile_step
from jaxdist.training import train
from tests.training.tiny_runs import norm_net, tiny_run

OPTIONS = {"rule": "easgd", "revive_every": 2, "batch_norm": "reestimate", "eval_examples": 8}
MODEL_BYTES = 256 * 256 * 4


def wide_net():
    """`norm_net` with an unused parameter that dwarfs the batch and the numbers of each worker."""
    model = norm_net()

    def init(key):
        params, state = model.init(key)
        return params | {"large": jax.numpy.ones((256, 256))}, state

    return model._replace(init=init)


def memory_per_device(num):
    """The bytes of each program with `num` workers on as many devices."""
    run = tiny_run(num=num, devices=num, model=wide_net(), **OPTIONS)
    found = {"step": compile_step(run, "step").memory.total}
    for name, lowered in around_the_step(run, saved_workers=2 * num).items():
        of = lowered.compile().memory_analysis()
        results = of.output_size_in_bytes - of.alias_size_in_bytes
        found[name] = of.argument_size_in_bytes + of.temp_size_in_bytes + results
    return found


@pytest.mark.slow
def test_memory_per_device_does_not_grow_with_the_workers():
    """Gathering the workers on a device would add at least four copies of the model."""
    few, many = memory_per_device(4), memory_per_device(8)
    assert {"step", "create", "digest", "revive", "resize", "evaluation: pool"} < many.keys()
    growth = {name: (many[name] - few[name]) / MODEL_BYTES for name in many}
    assert {name: models for name, models in growth.items() if models > 0.05} == {}


@pytest.mark.slow
def test_a_run_gives_its_model_to_no_program_that_preflight_lacks(
    programs_of_its_own, tmp_path, caplog
):
    """Programs that take the kernel `[64, 10]`, by name; step and re-estimation share theirs."""
    run = tiny_run(num=2, devices=2, model=wide_net(), steps=2, **OPTIONS)
    with caplog.at_level(logging.DEBUG, logger="jax._src.interpreters.pxla"):
        train(run, tmp_path, progress=False)
    compiling = [re.match(r"Compiling jit\((.+?)\) .*64,10\]", said) for said in caplog.messages]
    executed = {f"jit_{match[1].strip('<>')}".strip("_") for match in compiling if match}
    name = lambda lowered: re.search(r"module @(\w+)", lowered.as_text())[1].strip("_")
    listed = {name(lowered) for lowered in around_the_step(run).values()}
    assert len(executed) >= 7
    assert executed <= listed
