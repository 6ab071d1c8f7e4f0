"""Programs of TPU slices and of H100s, compiled by their own compilers; run where these are.

libtpu (0.2 GB) is no part of the test environment, as every process that finds it asks for TPUs
first and says on its standard error that there are none; `.ci/run` installs it into an environment
of its own and runs these. The CUDA packages take 4 GB, and are left to who has them.
"""

import dataclasses
import importlib.util
import json
import os
import subprocess
import sys

import pytest

from jaxdist import cli
from jaxdist.cli import preflight as command
from jaxdist.config import Mesh, build
from jaxdist.preflight import CHIPS, target, without_data
from jaxdist.preflight.estimate import sent
from jaxdist.preflight.programs import QUICK, step_programs
from jaxdist.training.due import traffic_of
from tests.processes import ROOT
from tests.rules.families import FAMILIES

there = lambda package: importlib.util.find_spec(package) is not None
tpu = pytest.mark.skipif(not there("libtpu"), reason="needs libtpu, of the extra tpu")
cuda = pytest.mark.skipif(
    not there("jax_cuda13_plugin"), reason="needs 4 GB of CUDA packages, of the extra cuda"
)


def found(*words):
    """What the command says, in a process of its own, as it changes where JAX looks for devices."""
    done = subprocess.run(
        [sys.executable, "-m", "jaxdist", "preflight", *words],
        cwd=ROOT,
        env=os.environ | {"JAX_PLATFORMS": "cpu", "TPU_SKIP_MDS_QUERY": "1"},
        capture_output=True,
        text=True,
        timeout=1500,  # .ci/run gives these tests only the time that the others leave
    )
    assert done.returncode == 0, done.stderr[-3000:]
    return json.loads(done.stdout.splitlines()[-1])


def compiled(config, on, *names, options=QUICK, **changes):
    """Only the named steps of a configuration, of those that it has: compiling is slow."""
    devices, config = target(on).devices, dataclasses.replace(config, **changes)
    run = build(dataclasses.replace(config, workers=len(devices) // config.mesh.devices), devices)
    programs = step_programs(run, traffic_of(run), options)
    return {name: make() for name, make in programs if name in names}


@tpu
@pytest.mark.slow
@pytest.mark.parametrize("rule", FAMILIES)
def test_every_family_of_rules_on_a_slice(rule):
    """None sends at a local step; nothing goes between slices where there is one."""
    config = cli.load("digits", ["model=mlp(widths=[16])"], rule)
    programs = compiled(config, "v5e:2x4", "local step", "sync")
    sync = programs.pop("sync")
    assert not any(local.sendings for local in programs.values())
    assert sent(sync.sendings, between=False) > 0
    assert sent(sync.sendings, between=True) == 0
    assert 0 < sync.memory.total < CHIPS["v5e"].memory


@tpu
@pytest.mark.slow
def test_between_slices_goes_the_rule_s_own():
    """A worker's chips are of one slice: of the model each sends its part to the other slice."""
    (report,) = found(
        *("--config", "digits", "--rule", "diloco", "--on", "v5e:2x2*2", "--mesh.fsdp", "2"),
        *("--model.widths", "16", "--revive_every", "10", "--quick"),
    )
    assert (report["workers"], report["chips_per_worker"]) == (4, 2)
    programs = report["programs"]
    assert report["fits"]
    assert {"create", "logging", "digest", "evaluation", "revive"} < programs.keys()
    assert programs["local step"]["sent_between"] == 0
    model = programs["local step"]["memory"]["parameters"]  # of a chip: half of it
    assert 0 < programs["sync"]["sent_between"] <= model + 4096  # and what tiles are padded with


@tpu
@pytest.mark.slow
@pytest.mark.parametrize("on", ["v5e:2x2", "v6e:2x2"])
def test_all_later_steps_run_while_a_late_average_is_on_its_way(on):
    """A round launches it at the first of its steps, and uses it at the last."""
    config = cli.load("digits", ["model=mlp(widths=[256, 256])"], "lasgd(period=4, delay=3)")
    program = compiled(config, on, "round", options={}, round_steps=4)["round"]
    assert {each.overlapped for each in program.sendings} == {program.products * 3 // 4}


@tpu
@pytest.mark.slow
def test_a_step_that_the_compiler_refuses_does_not_fit(capsys):
    """A head too wide for splash: each of the 256 sequences has 8192 x 8192 attention weights."""
    words = "--config gpt2 --rule diloco --on v5e:2x2 --data.length 8192 --batch_size 256 --quick"
    small = "--model.width 264 --model.depth 1 --model.heads 1 --data.path absent.txt"
    with pytest.raises(SystemExit) as ended:
        command.main([*words.split(), *small.split()])
    *_, verdict, last = capsys.readouterr().out.splitlines()
    (report,) = json.loads(last)
    assert ended.value.code == 4
    assert verdict.startswith("Does not fit: the program 'step' needs at least")
    assert report["missing_bytes"] >= 256 * 8192**2 * 2 - 16 * 2**30
    assert report["remedies"][0].startswith("--microbatches")


@tpu
@pytest.mark.parametrize("on", ["v5e:2x2", "v5p:2x2x1", "v6e:2x2"])
def test_a_chip_has_the_memory_that_its_compiler_allows(on):
    machine = target(on)
    assert len(machine.devices) == 4
    assert machine.chip.memory == machine.devices[0].device_memory_bytes_limit


@cuda
@pytest.mark.slow
@pytest.mark.parametrize("rule", ["cocod", "overlap_local_sgd"])
def test_on_gpus_all_later_steps_of_a_round_run_meanwhile(rule):
    (report,) = found(
        *("--config", "transformer", "--rule", rule, "--rule.period", "4"),
        *("--round_steps", "4", "--on", "h100:1x8"),
    )
    program = report["programs"]["round"]
    (sent,) = program["collectives"]
    assert sent["products_meanwhile"] == program["matrix_products"] * 3 // 4 > 0


@tpu
def test_a_shape_that_is_not_made_is_refused(capsys):
    with pytest.raises(SystemExit) as ended:
        command.main(["--config", "digits", "--on", "v5e:3x3"])
    said = capsys.readouterr().err
    assert ended.value.code == 2
    assert "on='v5e:3x3': allowed are TPU slices" in said
    assert "the compiler refused it" in said


@cuda
@pytest.mark.slow
def test_hosts_of_gpus():
    """With a model some of whose matrix products XLA has no tiles for, unless it can try them."""
    (report,) = found("--config", "transformer", "--rule", "mgrawa", "--on", "h100:2x4")
    sync = report["programs"]["sync"]
    (collective,) = sync["collectives"]
    assert collective["between"]
    assert collective["asynchronous"]
    assert sync["sent_between"] > 0


@tpu
@pytest.mark.slow
def test_a_scanned_transformer_over_several_chips():
    """A worker's parameters travel inside it, and nothing between workers."""
    model = "model=transformer(width=128, depth=3, heads=1, scan=True, remat=True)"
    config = cli.load("gpt2", [model, "data=text(length=128)"], "diloco")
    changes = {"mesh": Mesh(fsdp=2), "batch_size": 2}
    local = compiled(config, "v5e:2x2", "local step", **changes)["local step"]
    assert local.attention == "XLA"
    assert sent(local.sendings, between=False) > 0
    assert sent(local.sendings, between=True) == 0


@tpu
@pytest.mark.slow
@pytest.mark.parametrize("mesh", [Mesh(), Mesh(fsdp=2, tensor=2)], ids=["one chip", "four chips"])
def test_attention_is_splash_and_holds_no_weights(mesh):
    model = "model=llama(width=32, depth=1, heads=2, kv_heads=1, mlp_width=32, end_token=0)"
    data = "data=tokens(path='absent.bin', length=4000, vocabulary=1031)"
    config, _ = without_data(cli.load("gpt2", [model, data], "diloco"))
    local = compiled(config, "v5e:2x2", "local step", mesh=mesh, batch_size=2)["local step"]
    assert local.attention == "splash"
    assert local.memory.temporaries < 2 * 2 * 4000**2 * 2 / mesh.devices  # the weights in bfloat16


@cuda
@pytest.mark.slow
def test_attention_is_cudnn_s():
    """With a worker on a GPU, and on two, each of which has a part of the examples."""
    reports = found(
        *("--config", "gpt2", "--rule", "local_sgd", "--on", "h100:1x4", "--data.length", "128"),
        *("--model.width", "128", "--model.depth", "2", "--model.heads", "2", "--mesh.fsdp", "2"),
    )
    for report in reports:
        assert report["programs"]["local step"]["attention"] == "cuDNN"
