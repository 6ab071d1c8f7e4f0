"""Runs in which no worker stays finite: they stop, keep their checkpoints and never rank well."""

import json
import re
import shlex

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist import cli
from jaxdist.cli import sweep
from jaxdist.cli import train as train_command
from jaxdist.reporting import comparison, report, runs
from jaxdist.training import DivergedError, TrainState, load, loop, record, train
from jaxdist.training.checkpoint import steps_in
from jaxdist.training.divergence import diverged
from tests.experiments.test_report import Page, make
from tests.training.ways import linear_run


@pytest.fixture
def advances(monkeypatch):
    """Makes all workers NaN in step 10 if the learning rate is not 0.01; lists the steps taken."""
    make_advance, taken = loop.make_advance, []

    def instead(run, traffic, feed):
        advance = make_advance(run, traffic, feed)

        def failing(state, done):
            taken.append(done + 1)
            if done == 9 and run.description.get("learning_rate") != 0.01:
                state = state._replace(params=jax.tree.map(lambda x: x * jnp.nan, state.params))
            return advance(state, done)

        return failing

    monkeypatch.setattr(loop, "make_advance", instead)
    return taken


def twenty_steps(**options):
    return linear_run("local_sgd", {"period": 4}, **{"steps": 20, "checkpoint_every": 4} | options)


@pytest.mark.parametrize(
    ("params", "statistics", "expected"),
    [
        ([np.nan, 1.0], [1.0, np.inf], False),
        ([np.nan, np.inf], [1.0, 1.0], True),
        ([np.nan, 1.0], [1.0, np.nan], True),
    ],
)
def test_one_finite_worker_is_enough(params, statistics, expected):
    state = TrainState(jnp.int32(0), None, jnp.array(params), jnp.array(statistics), (), None)
    assert diverged(state) is expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "noticed", "kept"),
    [
        ({"revive_every": 2}, 12, [4, 8]),
        ({"log_every": 1, "checkpoint_every": 0}, 11, []),
        ({"eval_every": 5, "checkpoint_every": 0}, 10, []),
    ],
)
def test_a_diverged_run_stops_and_saves_nothing(options, noticed, kept, advances, tmp_path):
    with pytest.raises(DivergedError) as stopped:
        train(twenty_steps(**options), tmp_path, progress=False)
    assert stopped.value.step == advances[-1] == noticed
    assert stopped.value.checkpoint == max(kept, default=None)
    assert steps_in(tmp_path / "checkpoints") == kept
    assert not (tmp_path / "summary.json").exists()
    assert str(record.divergence(tmp_path)) == str(stopped.value)


@pytest.mark.slow
def test_a_study_can_train_to_the_end_and_keeps_the_last_finite_checkpoint(advances, tmp_path):
    summary = train(twenty_steps(), tmp_path, progress=False, stop_if_diverged=False)
    assert np.isnan(summary["test_loss"])
    assert steps_in(tmp_path / "checkpoints") == [8, 20]
    assert load(tmp_path, twenty_steps(), step=8).finite_workers == [0, 1, 2, 3]
    assert record.divergence(tmp_path).step == 20


@pytest.mark.slow
def test_a_sweep_continues_and_the_advice_works(advances, tmp_path, capsys):
    flags = "--rule local_sgd --workers 2 --model.widths 4 --steps 12 --checkpoint_every 8"
    flags = [*flags.split(), "--no-progress"]
    argv = ["--configs", "digits", *flags, "--learning_rate", "1", "0.01", "--workdir"]
    sweep.main([*argv, str(tmp_path / "my sweep")])
    rows = (tmp_path / "my sweep" / "comparison.md").read_text().splitlines()[2:4]
    assert re.match(r"\| \S+rate=0.01 \| [\d.]+% \|", rows[0])
    assert re.match(r"\| \S+rate=1 \| diverged \(1 of 1 seeds\) \|", rows[1])
    advances.clear()
    sweep.main([*argv, str(tmp_path / "my sweep")])
    assert not advances

    (folder,) = tmp_path.glob("*/*rate=1/seed_0")
    with pytest.raises(SystemExit) as stop, cli.clean_errors(traceback=False):
        raise record.divergence(folder)
    assert stop.value.code == 3
    advice = shlex.split(capsys.readouterr().err.partition("(step 8), add ")[2])
    again = ["--learning_rate", "0.01", "--workdir", str(tmp_path / "again")]
    train_command.main(["--config", "digits", *flags, *advice, *again])
    assert record.read_json(tmp_path / "again" / "config.json")["start"]["step"] == "8"
    assert record.read_json(tmp_path / "again" / "summary.json")["test_loss"] is not None


def test_surviving_seeds_and_earlier_evaluations_do_not_rank(tmp_path, monkeypatch):
    for seed in (0, 1):
        make(tmp_path / "steady" / f"seed_{seed}", accuracy=0.5)
    make(tmp_path / "wild" / "seed_0", accuracy=0.99)
    failed = make(tmp_path / "wild" / "seed_1", finished=False)  # last evaluated at 75%
    record.note_divergence(DivergedError(failed, 31, None))
    monkeypatch.setattr(comparison.panels, "overview", lambda *_, **__: None)
    comparison.write(str(tmp_path), ["wild", "steady"], [0, 1])
    rows = (tmp_path / "comparison.md").read_text().splitlines()[2:4]
    assert [row.split(" | ")[:2] for row in rows] == [
        ["| steady", "50 +- 0%"],
        ["| wild", "diverged (1 of 2 seeds)"],
    ]
    wild = json.loads((tmp_path / "comparison.json").read_text())["wild"]
    assert wild["test_accuracy"] == {"mean": None, "std": None, "values": [0.99]}

    page = Page(report.render(runs.read([str(tmp_path)]), [str(tmp_path)]))
    names = [row[0] for row in page.rows if row[0].startswith(("wild", "steady"))]
    assert names == [
        *("steady", "wild"),
        *("wild/seed_0", "steady/seed_0", "steady/seed_1", "wild/seed_1"),
    ]
    assert page.row("wild")[1] == "1 diverged"
    assert page.row("wild/seed_1")[2:4] == ["30 (diverged)", "not finite"]
