"""No program of a run needs more memory on a device when there are more workers and devices."""

import logging
import re

import jax
import pytest

from jaxdist.preflight import CHIPS, Target, preflight
from jaxdist.preflight.programs import around_the_step
from jaxdist.training import train
from tests.training.tiny_runs import few_digits, norm_net, tiny_run

OPTIONS = {"rule": "easgd", "revive_every": 2, "batch_norm": "reestimate", "eval_examples": 8}


def wide_net():
    """`norm_net` with an unused parameter that dwarfs the batch and the numbers of each worker."""
    model = norm_net()

    def init(key):
        params, state = model.init(key)
        return params | {"large": jax.numpy.ones((256, 256))}, state

    return model._replace(init=init)


@pytest.mark.slow
def test_memory_per_device_does_not_grow_with_the_workers():
    """Gathering the workers on a device would add at least four copies of the model."""
    memory = {}
    for num in (4, 8):
        run = tiny_run(num=num, devices=num, model=wide_net(), dataset=few_digits(), **OPTIONS)
        machine = Target("CPUs", CHIPS["v5e"], jax.devices()[:num])
        report = preflight(run, machine, saved_workers=2 * num)
        memory[num] = {p.name: p.memory for p in (*report.programs, *report.others)}
    assert {"sync", "create", "digest", "revive", "resize", "evaluation: pool"} < memory[8].keys()
    growth = {
        name: (each.total - memory[4][name].total) / each.parameters
        for name, each in memory[8].items()
    }
    assert {name: models for name, models in growth.items() if models > 0.05} == {}


@pytest.mark.slow
def test_a_run_gives_its_model_to_no_program_that_preflight_lacks(
    programs_of_its_own, tmp_path, caplog
):
    """Programs are recognised by name; that of the step and of re-estimation is shared."""
    run = tiny_run(num=2, devices=2, model=wide_net(), steps=2, **OPTIONS)
    with caplog.at_level(logging.DEBUG, logger="jax._src.interpreters.pxla"):
        train(run, tmp_path, progress=False)
    compiling = [re.match(r"Compiling jit\((.+?)\) .*256,256\]", said) for said in caplog.messages]
    executed = {f"jit_{match[1].strip('<>')}".strip("_") for match in compiling if match}
    name = lambda lowered: re.search(r"module @(\w+)", lowered.as_text())[1].strip("_")
    listed = {name(lowered) for lowered in around_the_step(run).values()}
    assert len(executed) >= 7
    assert executed <= listed
