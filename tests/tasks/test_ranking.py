"""The task of ranking: its numbers in every layout, and training from the command line."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist.cli import train
from jaxdist.data import Dataset, TreeSource
from jaxdist.models import Model
from jaxdist.tasks import TASKS
from tests.losses.test_ranking import GRADES, SCORES, THERE, normalized
from tests.tasks.test_tasks import evaluated


def as_given():
    """Scores that are the first feature of a document."""
    apply = lambda params, state, x, train, key=None: (x[:, :1] + params["zero"], state)
    return Model(lambda key: ({"zero": jnp.zeros(())}, {}), apply)


SOURCE = TreeSource((SCORES[..., None], np.where(THERE, GRADES, -1).astype(np.int32)))
LISTS = Dataset(SOURCE, SOURCE, (1,), 1)


@pytest.mark.slow
def test_measures_are_means_over_lists():
    found = evaluated(
        TASKS["ranking"](as_given(), LISTS, top=4), LISTS, num=2, devices=2, batch_size=2
    )
    each = [
        normalized(s[t], y[t], 4) if t.any() else 0.0
        for s, y, t in zip(SCORES, GRADES, THERE, strict=True)
    ]
    assert found["test_ndcg"] == pytest.approx(np.mean(each), rel=1e-5)


def test_places_without_documents_are_last():
    task = TASKS["ranking"](as_given(), LISTS)
    params, state = task.init(jax.random.key(0))
    scores = task.predict(params, state, SOURCE[np.arange(7)])
    np.testing.assert_array_equal(scores, np.where(THERE, SCORES, -np.inf))


def test_features_are_standardised_and_padding_stays_zero():
    """The model adds the sum over its batch, through which padding would leak, as in BatchNorm."""
    model = Model(None, lambda params, state, x, train, key=None: (x + x.sum(), state))
    dataset = Dataset(SOURCE, SOURCE, (1,), 1, mean=(1000.0,), std=(10.0,), scale=1.0)
    task = TASKS["ranking"](model, dataset)
    batch = np.array([[[1020.0], [990.0], [0.0]]], np.float32), np.array([[1, 0, -1]])
    assert jax.jit(task.predict)({}, {}, batch).tolist() == [[3, 0, -np.inf]]
    loss, _ = jax.jit(task.loss)({}, {}, batch, None)
    assert loss == pytest.approx(np.log1p(np.exp(-3)), rel=1e-5)


@pytest.mark.slow
def test_it_trains(tmp_path, capsys):
    words = "--config digits --rule local_sgd --with task=ranking(objective='softmax') "
    words += "data=ranking_lists(queries=80) model=mlp(widths=()) --steps 30 --workers 2 "
    words += "--batch_size 8 --no-progress"
    train.main([*words.split(), "--workdir", str(tmp_path)])
    assert "ndcg" in capsys.readouterr().out


@pytest.mark.parametrize("grades", [np.zeros((7, 1), np.int32), np.full((7, 2), 0.5)])
def test_one_document_has_no_order_and_grades_are_integers(grades):
    task = TASKS["ranking"](as_given(), LISTS)
    params, state = task.init(jax.random.key(0))
    with pytest.raises(
        ValueError, match=r"allowed are integers \[B, D\], the grades of D >= 2 doc"
    ):
        task.loss(params, state, (grades[..., None], grades), None)
