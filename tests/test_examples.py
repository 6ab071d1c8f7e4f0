"""The programs of docs/loops.md, run as the scripts that they are."""

import re
import sys
from pathlib import Path

import jax
import numpy as np
import pytest

from tests.pairwise import each_once

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]
NAMES = sorted(path.stem for path in (ROOT / "examples").glob("*.py"))
# Without syncs a worker learns half of the weights, which leaves a test loss of about 0.3.
SYNCED, NEVER_SYNCED = 0.05, 0.2
COLLECTIVE = re.compile(r"\b(all-reduce|all-gather|all-to-all|collective-permute)(-start)?\(")


@pytest.fixture
def run(monkeypatch, capsys):
    """Runs a program with some text replaced, and returns its variables and printed loss."""

    def run(name, rule, *changes):
        path = ROOT / "examples" / f"{name}.py"
        source = path.read_text()
        for old, new in changes:
            assert source.count(old) == 1, old
            source = source.replace(old, new)
        monkeypatch.setattr(sys, "argv", [str(path), rule])
        variables = {"__name__": "__main__"}
        with jax.numpy_rank_promotion("allow"):  # the default, which users have
            exec(compile(source, path, "exec"), variables)
        printed = re.fullmatch(rf"{rule}: test loss (\S+)\n", capsys.readouterr().out)
        return variables, float(printed[1])

    return run


def unconditional(hlo):
    """The text of all that a compiled program runs outside the branches of its conditionals."""
    bodies = dict(re.findall(r"^(?:ENTRY )?(%\S+) [^\n]*\{\n(.*?)^\}", hlo, re.M | re.S))
    pending, text = re.findall(r"^ENTRY (%\S+)", hlo, re.M), ""
    while pending:
        text += (body := bodies[pending.pop()])
        pending += re.findall(r"\b(?:calls|to_apply|body|condition)=(%[\w.\-]+)", body)
    return text


def test_the_guide_includes_every_program():
    included = re.findall(r'--8<-- "examples/(\w+)\.py"', (ROOT / "docs/loops.md").read_text())
    assert sorted(included) == NAMES
    assert len(NAMES) == 4


@pytest.mark.parametrize(("name", "rule"), each_once(NAMES, ["mgrawa", "diloco"]))
def test_a_program_learns_from_all_workers_and_restores_its_state(run, name, rule):
    found, loss = run(name, rule)
    assert loss < SYNCED
    saved, restored = (jax.tree.leaves(found[key]) for key in ("state", "restored"))
    for a, b in zip(saved, restored, strict=True):
        np.testing.assert_array_equal(a, b)
    if name in ("linen_pmap", "own_shard_map"):  # neither passes step=
        hlo = found["step"].lower(found["state"], found["x"], found["y"]).compile().as_text()
        assert COLLECTIVE.search(hlo)
        assert " conditional(" in unconditional(hlo)
        assert not COLLECTIVE.search(unconditional(hlo))


@pytest.mark.parametrize("name", NAMES)
def test_a_program_can_average_gradients(run, name):
    found, loss = run(name, "average_gradients", (", period=4", ""))
    assert loss < SYNCED
    if name == "own_shard_map":  # the control for the check of local steps above
        hlo = found["step"].lower(found["state"], found["x"], found["y"]).compile().as_text()
        assert COLLECTIVE.search(unconditional(hlo))


def test_workers_that_never_sync_fail_the_task(run):
    assert run("own_shard_map", "mgrawa", ("period=4", "period=1000"))[1] > NEVER_SYNCED


def test_the_error_of_a_rule_that_needs_the_loss_shows_code_that_works(run):
    with pytest.raises(ValueError, match=r"lsgd needs .* loss.*apply_gradients") as error:
        run("linen_pmap", "lsgd")
    advice = re.search(r"updates, opt_state = .*opt_state=opt_state\)", str(error.value))[0]
    change = ("return state.apply_gradients(grads=grads), loss", f"{advice}; return state, loss")
    found, _ = run("linen_pmap", "lsgd", change, ("range(200)", "range(4)"))
    assert np.asarray(found["state"].step).tolist() == [4] * 4
    advice = re.search(r"optimizer\.update\(.*?\)", str(error.value))[0]
    change = ("optimizer.update(model, grads)", advice)
    found, _ = run("nnx_optimizer", "lsgd", change, ("range(200)", "range(4)"))
    assert np.asarray(found["optimizer"].step[...]).tolist() == [4] * 4
