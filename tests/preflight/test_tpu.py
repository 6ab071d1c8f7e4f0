"""Programs of TPU slices and of H100s, compiled by their own compilers; run where these are.

libtpu (0.2 GB) is no part of the test environment, as every process that finds it asks for TPUs
first and says on its standard error that there are none; `.ci/run` installs it into an environment
of its own and runs these. The CUDA packages take 4 GB, and are left to who has them.
"""

import importlib.util
import json
import os
import subprocess
import sys

import pytest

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


@tpu
@pytest.mark.slow
def test_every_family_of_rules_on_a_slice():
    """None sends at a local step; nothing goes between slices where there is one."""
    small = "--model.widths", "16"  # fewer leaves to compile
    reports = found("--config", "digits", "--rule", *FAMILIES, "--on", "v5e:2x4", *small)
    assert len(reports) == len(FAMILIES)
    for report in reports:
        programs = report["programs"]
        assert programs.get("local step", {"collectives": []})["collectives"] == []
        assert programs["sync"]["sent_inside"] > 0
        assert programs["sync"]["sent_between"] == 0
        assert report["fits"]


@tpu
@pytest.mark.slow
def test_between_slices_goes_the_rule_s_own():
    """A worker's chips are of one slice: of the model each sends its part to the other slice."""
    (report,) = found(
        *("--config", "digits", "--rule", "diloco", "--on", "v5e:2x2*2", "--mesh.fsdp", "2")
    )
    assert (report["workers"], report["chips_per_worker"]) == (4, 2)
    programs = report["programs"]
    assert programs["local step"]["sent_between"] == 0
    model = programs["local step"]["memory"]["parameters"]  # of a chip: half of it
    assert 0 < programs["sync"]["sent_between"] <= model + 4096  # and what tiles are padded with


@tpu
@pytest.mark.slow
@pytest.mark.parametrize("on", ["v5e:2x2", "v6e:2x2"])
def test_all_later_steps_run_while_a_late_average_is_on_its_way(on):
    """A round launches it at the first of its steps, and uses it at the last."""
    (report,) = found(
        *("--config", "digits", "--rule", "lasgd", "--rule.period", "4", "--rule.delay", "3"),
        *("--round_steps", "4", "--with", "model=mlp(widths=[256, 256])", "--on", on),
    )
    program = report["programs"]["round"]
    meanwhile = {sent["products_meanwhile"] for sent in program["collectives"]}
    assert meanwhile == {program["matrix_products"] * 3 // 4}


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
def test_a_shape_that_is_not_made_is_refused():
    done = subprocess.run(
        [sys.executable, "-m", "experiments.preflight", "--config", "digits", "--on", "v5e:3x3"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 2
    assert "on='v5e:3x3': allowed are TPU slices" in done.stderr
    assert "the compiler refused it" in done.stderr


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
    (report,) = found(
        *("--config", "gpt2", "--rule", "diloco", "--on", "v5e:2x2", "--mesh.fsdp", "2"),
        *("--model.width", "128", "--model.depth", "3", "--model.heads", "1"),
        *("--data.length", "128", "--batch_size", "2"),
    )
    local = report["programs"]["local step"]
    assert local["attention"] == "XLA"
    assert local["sent_inside"] > 0
    assert local["sent_between"] == 0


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
