"""Recipes from Python: overrides mean what the flags mean."""

import json
import re
from pathlib import Path

import numpy as np
import pytest

from jaxdist import recipes
from jaxdist.__main__ import main
from jaxdist.config import component


def test_one_call_trains_the_run_that_the_command_describes(tmp_path, capsys):
    options = {"workers": 2, "steps": 8, "shards": "dirichlet(alpha=0.5)", "rule.period": 4}
    summary = recipes.train(
        "digits", tmp_path, rule="local_sgd", optimizer={"momentum": 0.5}, **options
    )
    parameters = 65 * 128 + 129 * 128 + 129 * 10
    assert summary["bytes_sent_per_worker"] == pytest.approx(2 * 4 * parameters, rel=1e-3)
    assert json.loads((tmp_path / "summary.json").read_text())["steps"] == 8
    flags = "--rule local_sgd --rule.period 4 --optimizer.momentum 0.5 --workers 2 --steps 8"
    flags += " --with shards=dirichlet(alpha=0.5)"
    main(["train", "--config", "digits", "--workdir", str(tmp_path), *flags.split()])
    assert "finished" in capsys.readouterr().out  # another configuration would be refused


def test_overrides_take_ordinary_python_values():
    config = recipes.load(
        "digits",
        rule={"period": np.int64(3)},
        model=component("model", "mlp", widths=(4,)),
        start=Path("runs/a"),
        start_prefix=["dense"],
        clock={"step_seconds": 1, "stragglers": [(0, 2.5)]},
    )
    assert (config.rule.factory, config.rule.period, config.model.widths) == ("mgrawa", 3, (4,))
    assert (config.start, config.start_prefix) == ("runs/a", ("dense",))
    assert config.clock.stragglers == ((0, 2.5),)


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"step": 4}, "did you mean 'steps'"),
        ({"steps": "4"}, "steps='4': expected int | None"),
        ({"precision": "half"}, "precision='half': expected"),
        ({"rule.perod": 4}, "did you mean 'period'"),
        ({"rule": {"period": 2.5}}, "rule.period=2.5: expected int"),
        ({"rule": {"period": 2}, "rule.period": 4}, "rule.period is given twice"),
        ({"federated": {"cohort": 2}}, "federated.cohort would change nothing"),
        ({"steps.x": 4}, "steps has no options"),
        ({"optimizer": print}, "jaxdist.config.register"),
        ({"model": component("rule", "mgrawa")}, "'mgrawa' is not a model factory"),
    ],
)
def test_a_wrong_override_is_named_before_anything_is_written(overrides, message, tmp_path):
    with pytest.raises(ValueError, match=re.escape(message)):
        recipes.train("digits", tmp_path / "run", **overrides)
    assert not (tmp_path / "run").exists()
