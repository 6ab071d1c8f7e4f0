"""Published networks: their tensors under our names, from files and from the hub."""

import dataclasses

import jax
import numpy as np
import pytest
import safetensors.numpy

from jaxdist.cli import train
from jaxdist.config import Config, build, component
from jaxdist.models import MODELS
from jaxdist.training import Start, portable
from jaxdist.training.state import initial_model
from tests.experiments.test_train import fails
from tests.oracles import resnet as oracle

RNG = np.random.default_rng(0)
X = RNG.uniform(-1, 1, (2, 40, 33, 3)).astype(np.float32)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """As `hf download` leaves it, with a small ResNet-18."""
    folder = tmp_path_factory.mktemp("published")
    weights = oracle.random_weights((2, 2, 2, 2), 2, 5, RNG)
    safetensors.numpy.save_file(weights, folder / "model.safetensors")
    (folder / "config.json").write_text('{"architecture": "resnet18"}')
    return folder


def test_a_published_network_gives_its_logits(folder):
    """Fails if a padding, a stride, an epsilon, a name or an axis is another one."""
    params, state = portable.read(folder).point
    model = MODELS["resnet18"](X.shape[1:], 5, stem="imagenet", width=2)
    found, _ = jax.jit(model.apply, static_argnums=3)(params, state, X, False)
    weights = safetensors.numpy.load_file(folder / "model.safetensors")
    wanted = oracle.logits(weights, X.astype(float).transpose(0, 3, 1, 2))
    np.testing.assert_allclose(found, wanted, rtol=1e-4, atol=1e-4)


@pytest.mark.slow
def test_bottlenecks_have_their_places(tmp_path):
    """All leaves of ResNet-50, each of its shape."""
    file = tmp_path / "model.safetensors"
    weights = oracle.random_weights((3, 4, 6, 3), 2, 5, RNG, bottleneck=True)
    safetensors.numpy.save_file(weights, file)
    model = MODELS["resnet50"](X.shape[1:], 5, width=2)
    start = Start(lambda: portable.read(file))
    assert len(start.given(jax.eval_shape(model.init, jax.random.key(0)))) == 53 * 5 + 2


@pytest.mark.slow
def test_a_run_puts_a_new_head_on_it(folder, tmp_path, capsys):
    digits = component("data", "digits", size=16, channels=3)
    network = component("model", "resnet18", stem="imagenet", width=2)
    config = Config(data=digits, model=network, workers=1, start=str(folder))
    start = build(dataclasses.replace(config, start_prefix=("stem", "blocks"))).start
    run = build(config)
    model = jax.eval_shape(lambda: initial_model(run))
    assert len(start.given(model)) == 100
    assert start.about["from"] == str(folder)
    with pytest.raises(ValueError, match=r"shape: params/head/bias \(\(5,\) there, \(10,\) here\)"):
        run.start.given(model)
    words = ["--config", "digits", "--workdir", tmp_path, "--start", folder]
    assert "is a file, of one model" in fails(capsys, train.main, *words, "--start_from", "center")


def test_other_networks_are_refused(tmp_path):
    file = tmp_path / "vit.safetensors"
    safetensors.numpy.save_file({"blocks.0.attn.qkv.weight": np.zeros((6, 2))}, file)
    with pytest.raises(ValueError, match=r"it holds 'blocks.0.attn.qkv.weight' \[6, 2\]: allowed"):
        portable.read(file)


# from the hub

GOLDEN = [  # the first logits of each image, of timm 1.0.31 with torch 2.13.0
    [-6.611931, -6.993246, -5.706273, -5.736206],
    [-6.965894, -6.746925, -5.938982, -5.644082],
]


def test_the_logits_of_a_network_on_the_hub():
    """Skipped only where the hub cannot be reached."""
    hub = pytest.importorskip("huggingface_hub")
    address = "hf://timm/resnet18.a1_in1k"
    try:
        hub.hf_hub_download("timm/resnet18.a1_in1k", "config.json")
    except Exception as error:
        pytest.skip(f"no hub: {error}")
    params, state = portable.read(address).point
    x = np.random.default_rng(0).random((2, 64, 64, 3), np.float32)
    model = MODELS["resnet18"](x.shape[1:], 1000, stem="imagenet")
    found, _ = jax.jit(model.apply, static_argnums=3)(params, state, x, False)
    np.testing.assert_allclose(found[:, :4], GOLDEN, atol=1e-3)
    with pytest.raises(ValueError, match="file='hf://timm/no-such-model' cannot be read"):
        portable.read("hf://timm/no-such-model")
