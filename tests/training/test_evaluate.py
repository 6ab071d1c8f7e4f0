"""What an evaluation scores, in which batches, and the validation split."""

import dataclasses
import json

import jax
import numpy as np
import pytest

import jaxdist
from jaxdist import recipes
from jaxdist.config import build, from_plain
from jaxdist.data import Dataset, TreeSource, digits, subsets
from jaxdist.tasks import ACCURACY, Headline, Task
from jaxdist.training import create, evaluate, make_evaluate, progress, targets
from jaxdist.training.eval_batches import Batches
from tests.training.tiny_runs import few_digits, norm_net, tiny_run


class Counted(TreeSource):
    """Examples that are their own index, and a count of how many were read."""

    read = 0

    def __getitem__(self, indices):
        self.read += len(indices)
        return super().__getitem__(indices)


def summing_run(test, **options):
    """A run whose metric is the mean of the scored examples, times the model's one parameter."""
    task = Task(
        init=lambda key: (jax.numpy.ones(()), {}),
        loss=None,
        measure=lambda params, state, batch: {"value": params * batch},
        headline=Headline("value", "values"),
    )
    run = tiny_run(rule="easgd", hyper={"period": 4, "alpha": 0.05}, **options)
    return dataclasses.replace(run, task=task, dataset=Dataset(run.dataset.train, test, (), 1))


@pytest.mark.parametrize(("workers", "block"), [(1, 1), (3, 1), (8, 4), (64, 1)])
@pytest.mark.parametrize("size", [1, 52, 64])
def test_batches_cover_every_example_once(workers, block, size):
    batches = Batches.of(tiny_run().workers.mesh, workers, size, 5, block)
    steps = range(batches.count(range(size)))
    dealt = np.array([[batches.indices(w, t) for w in range(workers)] for t in steps])
    assert sorted(dealt[dealt < size]) == list(range(size))
    assert (dealt[-1] < size).any()
    assert batches.batch_size <= 5


@pytest.mark.slow
@pytest.mark.parametrize(
    "layout",
    [{"num": 1, "devices": 1}, {"num": 4, "devices": 2}, {"num": 2, "inner": {"fsdp": 4}}],
    ids=str,
)
def test_the_same_subsets_are_scored_in_every_layout(layout, monkeypatch):
    monkeypatch.setattr(evaluate, "CHUNK", 1)
    test, validation = TreeSource(np.arange(100.0)), TreeSource(np.arange(100.0, 111.0))
    run = summing_run(test, eval_examples=37, validation=validation, **layout)
    shown = []
    found = make_evaluate(run)(create(run), show=shown.append)
    mean = pytest.approx(subsets.sample(test, 37)[np.arange(37)].mean())
    assert found == {
        "test_value": mean,
        "worker_values": [mean] * layout["num"],
        "consensus_distance": 0.0,
        "center_value": mean,
        "validation_value": pytest.approx(105.0),
    }
    assert found["test_value"] != pytest.approx(49.5)
    assert sorted(evaluate.evaluated(run)) == sorted(found.keys() - {"worker_values"})
    assert shown == [(done, len(shown) - 1) for done in range(len(shown))]


@pytest.mark.slow
def test_the_mean_alone_reads_each_example_once_in_fewer_batches_with_more_devices(monkeypatch):
    monkeypatch.setattr(evaluate, "CHUNK", 1)
    for num, batches in {2: 8, 8: 2}.items():
        test, shown = Counted(np.arange(128.0)), []
        run = summing_run(test, num=num, devices=num, eval_models=("mean",))
        state, scorer = create(run), make_evaluate(run)
        test.read = 0
        assert scorer(state, show=shown.append) == {"test_value": 63.5, "consensus_distance": 0.0}
        assert (shown[-1].total, test.read) == (batches, 128 + 1)  # one for the shapes
        assert [*evaluate.programs(run)] == ["evaluation: prepare", "evaluation"]


def test_eval_examples_limits_the_reestimation(monkeypatch):
    run = tiny_run(model=norm_net(), batch_norm="reestimate", num=2, devices=2)
    steps = lambda n: evaluate._reestimation_steps(dataclasses.replace(run, eval_examples=n))
    assert steps(None) == steps(1) == 240 // 16
    monkeypatch.setattr(evaluate, "REESTIMATE_EXAMPLES", 32)
    assert [steps(n) for n in (None, 1, 50, 10_000)] == [15, 2, 4, 15]
    assert {"evaluation: BatchNorm", "evaluation: pool"} <= evaluate.programs(run).keys()


@pytest.mark.slow
def test_large_examples_are_scored_a_microbatch_at_a_time():
    """The attention matrix of one sequence takes 4 MB."""
    sizes = {"width": 16, "depth": 1, "heads": 1}
    run = build(recipes.load("gpt2", workers=2, batch_size=4, microbatches=2, model=sizes))
    lowered = evaluate.programs(run)
    batch = lambda name: lowered[name].args_info[0][-1][1].shape
    assert (batch("evaluation"), batch("evaluation: workers")) == ((2, 2), (1, 2))
    assert evaluate.largest_batch(tiny_run()) == evaluate.CHUNK


def test_a_long_evaluation_shows_its_progress(monkeypatch, capsys):
    clock = iter([0, 1, 11, 11, 12, 100, 101])
    monkeypatch.setattr(progress, "time", type("Clock", (), {"monotonic": lambda: next(clock)}))
    with progress.progress("sgd", 0, 10, visible=True) as show:
        for done in (0, 1, 2, 3, 0, 3):
            show(progress.Evaluating(done, 3))
    assert capsys.readouterr().out == "sgd: evaluating, 2 of 3 batches\n"


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"eval_models": ["center"]}, "must include 'mean'"),
        ({"eval_models": ["mean", "centre"]}, "did you mean 'center'"),
        ({"eval_examples": 0}, "eval_examples=0"),
        ({"validation": 1.0}, "validation=1.0"),
        ({"validation": -0.1}, "validation=-0.1"),
    ],
)
def test_bad_options(options, said):
    with pytest.raises(ValueError, match=said):
        recipes.load("digits", **options)


def test_options_are_recorded_only_when_set():
    names = {"eval_models", "eval_examples", "validation"}
    assert (
        not names & recipes.load("digits", eval_models=["workers", "center", "mean"]).plain().keys()
    )
    config = recipes.load("digits", eval_models=["mean"], eval_examples=5, validation=0.1)
    assert from_plain(json.loads(json.dumps(config.plain()))) == config


def test_a_validation_target_needs_a_validation_split():
    target = targets.read("validation_accuracy=0.9", ACCURACY)
    assert target == targets.read("0.9", ACCURACY, validation=True)
    with pytest.raises(ValueError, match="--validation FRACTION"):
        targets.check(target, ["test_accuracy"])


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("digits", {"rule": "lgrawa", "shards": "dirichlet(minimum=16)"}),
        ("digits", {"base_workers": 4, "seed": 1}),
        ("federated_digits", {}),
    ],
)
def test_held_out_examples_are_clean_and_never_trained_on(name, options):
    run = build(recipes.load(name, validation=0.2, label_noise=0.5, until="0.9", **options))
    clean = digits().train
    kept, held = (part.indices for part in subsets.hold_out(clean, 0.2))
    assert sorted(np.concatenate(getattr(run.way, "parts", run.shards))) == kept.tolist()
    np.testing.assert_array_equal(run.trained_on.indices, kept)
    assert not np.isin([run.probe_sampler.indices(0, t) for t in range(20)], held).any()
    np.testing.assert_array_equal(run.validation[np.arange(len(held))][1], clean.labels[held])
    assert (run.dataset.train.labels[held] != clean.labels[held]).any()
    assert run.until.name == "validation_accuracy"


@pytest.mark.slow
def test_a_run_with_validation_resumes_with_other_options_and_opens_without_data(tmp_path):
    few, file, folder = few_digits(), tmp_path / "data.npz", tmp_path / "run"
    arrays = {f"x_{split}": getattr(few, split).images for split in ("train", "test")}
    np.savez(file, **arrays, y_train=few.train.labels, y_test=few.test.labels)
    options = {"data": f"npz(path={str(file)!r})", "model": "mlp(widths=(8,))", "workers": 2}
    options |= {"rule": "local_sgd(period=2)", "schedule": "constant", "progress": False}
    train = lambda **more: recipes.train("digits", folder, **options, **more)
    assert "worker_accuracies" in train(steps=2, validation=0.25)
    summary = train(steps=4, validation=0.25, eval_models=["mean"], eval_examples=10)
    assert "worker_accuracies" not in summary
    with pytest.raises(ValueError, match="validation"):
        train(steps=6, validation=0.5)
    file.unlink()
    x, y = subsets.sample(subsets.hold_out(few.train, 0.25)[1], 10)[np.arange(10)]
    logits = np.asarray(jaxdist.load(folder).predictor()((x, y)), np.float64)
    losses = np.log(np.exp(logits).sum(1)) - logits[np.arange(10), y]
    assert summary["validation_loss"] == pytest.approx(losses.mean(), rel=1e-5)
