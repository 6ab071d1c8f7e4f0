"""Tokens per second and MFU of language-model runs."""

from types import SimpleNamespace

import jax
import numpy as np
import optax
import pytest

from jaxdist import Workers, models, rules
from jaxdist.data import Dataset, TokenSource, shards
from jaxdist.preflight import CHIPS
from jaxdist.tasks import language_model
from jaxdist.training import Run, throughput
from jaxdist.training.due import traffic_of
from jaxdist.training.feed import Progress
from jaxdist.training.log import RunLog
from jaxdist.training.progress import progress
from jaxdist.training.stopwatch import Stopwatch
from jaxdist.training.ways import EveryStep
from tests.training.tiny_runs import tiny_run

LENGTH, VOCABULARY, WIDTH, DEPTH = 4, 11, 8, 2


def shapes(model):
    return jax.eval_shape(model.init, jax.random.key(0))[0]


def gpt2(**options):
    return models.transformer((LENGTH,), VOCABULARY, width=WIDTH, depth=DEPTH, heads=2, **options)


GPT2_PARAMETERS = DEPTH * (12 * WIDTH**2 + 13 * WIDTH) + 2 * WIDTH + VOCABULARY * WIDTH
GPT2_FLOPS = 6 * GPT2_PARAMETERS + 12 * DEPTH * WIDTH * LENGTH


@pytest.mark.parametrize("options", [{}, {"scan": True, "tied": False, "remat": True}])
def test_flops_count_the_head_once_and_neither_lookups_nor_recomputation(options):
    assert throughput.flops_per_token(shapes(gpt2(**options)), LENGTH) == GPT2_FLOPS


def test_flops_of_a_llama_count_query_heads_whose_size_is_independent_of_the_width():
    sizes = {"width": 8, "depth": 2, "heads": 4, "kv_heads": 2, "head_size": 6, "mlp_width": 10}
    model = models.llama((LENGTH,), VOCABULARY, scan=True, **sizes)
    block = 2 * 8 * 24 + 2 * 8 * 12 + 3 * 8 * 10 + 2 * 8
    expected = 6 * (2 * block + 8 + VOCABULARY * 8) + 12 * 2 * 4 * 6 * LENGTH
    assert throughput.flops_per_token(shapes(model), LENGTH) == expected


def test_the_peak_is_preflights_and_is_not_guessed():
    peak = lambda *kinds: throughput.peak_flops([SimpleNamespace(device_kind=k) for k in kinds])
    assert peak("TPU v5 lite", "TPU v5 lite") == 2 * CHIPS["v5e"].flops
    assert peak("NVIDIA H100 80GB HBM3") == CHIPS["h100"].flops
    assert peak("NVIDIA H100 PCIe") is None
    assert peak("cpu") is None
    assert throughput.Throughput(8, 100, None).metrics(2.0) == {"tokens_per_second": 16.0}


def test_other_tasks_have_no_tokens():
    assert throughput.throughput(tiny_run()) is None


def test_the_log_has_the_tokens_of_all_workers_and_the_peak_of_all_devices(tmp_path, monkeypatch):
    monkeypatch.setitem(throughput._CHIP_OF_KIND, "cpu", "v5e")
    monkeypatch.setattr(Stopwatch, "seconds", 0.0)
    source = TokenSource(np.zeros((32, LENGTH + 1), np.uint16))
    dataset = Dataset(source, source, input_shape=(LENGTH,), num_classes=VOCABULARY)
    workers = Workers.create(4, devices=jax.devices()[:2])
    run = Run(
        workers=workers,
        task=language_model(gpt2(scan=True), dataset),
        dataset=dataset,
        tx=rules.compose(optax.sgd(0.1), "local_sgd", workers.axis, period=2),
        rule="local_sgd",
        way=EveryStep(),
        shards=shards.iid(source, 4, 0),
        batch_size=8,
        steps=6,
        log_every=3,
    )
    lines, zeros = [], workers.put(np.zeros(4, np.float32))
    log = RunLog(run, traffic_of(run), tmp_path, 0, lines.append, {}, np.array([3, 6]))
    for done in (3, 6):
        log.progress(done - 3, Progress(done, SimpleNamespace(params=zeros), {"loss": zeros}, []))
    monkeypatch.setattr(Stopwatch, "seconds", 1.5)
    log.flush()
    log.close()
    assert lines[0]["tokens_per_second"] is lines[0]["mfu"] is None  # these steps compiled
    tokens = 3 * 4 * 8 * LENGTH / 1.5
    assert lines[1]["tokens_per_second"] == tokens
    assert lines[1]["mfu"] == pytest.approx(GPT2_FLOPS * tokens / (2 * 197e12), rel=1e-3, abs=0)


def test_the_progress_line_shows_tokens_and_mfu(capsys):
    line = {"step": 2, "loss": [1.0], "consensus_distance": 0.5, "steps_per_second": 2.0}
    with progress("diloco", 0, 2, visible=True) as show:
        show(line | {"tokens_per_second": 81920.0, "mfu": 0.4158})
        show(line | {"tokens_per_second": 512.0})
    with_peak, without = capsys.readouterr().out.splitlines()
    assert with_peak.endswith("2 steps/s, 81,920 tokens/s, MFU 41.6%")
    assert without.endswith("2 steps/s, 512 tokens/s")
