"""The chunked cross-entropy and masked targets, against NumPy."""

import functools
import types

import jax
import numpy as np
import pytest
from flax import nnx

from jaxdist import Workers, losses
from jaxdist.data import Dataset, TreeSource
from jaxdist.losses import chunked
from jaxdist.models import Model, functional, matmul
from jaxdist.models.functional import factored
from jaxdist.tasks import language_model
from jaxdist.training.step import _gradient

RNG = np.random.default_rng(0)
H, HEAD = (RNG.normal(size=shape).astype(np.float32) for shape in ((4, 5, 3), (7, 3)))
Y = RNG.integers(0, 7, (4, 5)).astype(np.int32)
Y[0] = Y[1, :3] = Y[3, 1] = -1
DATASET = Dataset(TreeSource((H, Y)), TreeSource((H, Y)), (5, 3), 7)
close = functools.partial(np.testing.assert_allclose, rtol=1e-5, atol=1e-6)


def oracle(head=HEAD):
    """Each token's loss and hit, and the mean's gradients by the hidden states and the head."""
    p = np.exp(H.astype(float) @ head.T)
    p /= p.sum(-1, keepdims=True)
    target = Y[..., None] == np.arange(7)
    d = (p - target) * (Y >= 0)[..., None] / (Y >= 0).sum()
    each = -(np.log(p) * target).sum(-1)
    return each, p.argmax(-1) == Y, d @ head, np.einsum("btv,bte->ve", d, H)


EACH, HITS, D_H, D_HEAD = oracle()
MEAN = EACH[Y >= 0].mean()


@pytest.mark.slow
@pytest.mark.parametrize(("num", "inner"), [(2, {}), (1, {"fsdp": 2, "tensor": 2})])
def test_value_gradient_and_scores_in_uneven_chunks(num, inner):
    def one(_, x):
        loss = functools.partial(losses.chunked_cross_entropy, chunk=3)
        return _, (*jax.value_and_grad(loss, (0, 1))(*x), *chunked.token_scores(*x, chunk=3))

    workers = Workers.create(num, devices=jax.devices()[: 4 if inner else 2], inner=inner)
    found = workers.spmd(one)(0, tuple(np.stack([x] * num) for x in (H, HEAD, Y)))[1]
    for x, want in zip(jax.tree.leaves(found), (MEAN, D_H, D_HEAD, EACH, HITS), strict=True):
        close(np.float64(x[-1]), want)


def test_hessian_vector_product():
    v = np.ones_like(HEAD).cumsum(0) / 7
    gradient = jax.grad(lambda head: losses.chunked_cross_entropy(H, head, Y, chunk=8))
    found = jax.jit(lambda: jax.jvp(gradient, (HEAD,), (v,))[1])()
    wide = HEAD.astype(float)
    close(found, (oracle(wide + 1e-6 * np.float64(v))[3] - oracle(wide)[3]) / 1e-6, atol=1e-5)


@pytest.mark.parametrize(
    "loss",
    [
        losses.chunked_cross_entropy,
        lambda h, head, y: losses.cross_entropy(h @ head.T, y),
        lambda h, head, y: losses.output_regularized(coef=0)(h @ head.T, y),
    ],
)
def test_only_minus_one_is_ignored(loss):
    loss = functools.partial(jax.jit(loss), H, HEAD)
    close(loss(Y), MEAN)
    assert loss(np.full_like(Y, -1)) == 0
    assert np.isnan([loss(np.where(Y < 0, wrong, Y)) for wrong in (-2, 7)]).all()


@pytest.mark.parametrize("in_chunks", [False, True])
def test_microbatches_and_evaluation_average_over_unmasked_tokens(monkeypatch, in_chunks):
    monkeypatch.setattr(chunked, "LARGE", 1 if in_chunks else 10**6)
    apply = lambda head, state, x, *_: (x @ head.T, state)
    hidden = lambda head, state, x, *_: (x, head, state)
    model = Model(None, None, hidden=hidden) if in_chunks else Model(None, apply, hidden=print)
    task = language_model(model, DATASET)
    run = types.SimpleNamespace(task=task, microbatches=4, features=None, gradient=None, local="")
    key = jax.random.key(0)
    (loss, _), gradient, _ = jax.jit(_gradient(run))(HEAD, {}, (H, Y), key, key, 0, None, None)
    close(loss, MEAN)
    close(gradient, D_HEAD)
    measured = jax.jit(task.measure)(HEAD, {}, (H, Y))
    report = task.report({name: np.mean(np.asarray(x)) for name, x in measured.items()}, 4)
    close([report["perplexity"], report["accuracy"]], [np.exp(MEAN), HITS[Y >= 0].mean()])
    assert "unmasked" not in report


def test_a_model_with_other_logits_is_not_chunked():
    class Head(nnx.Linear):
        def hidden(self, x):
            return x, self.kernel[...].T

    model = functional(lambda rngs: Head(3, 7, use_bias=False, rngs=rngs))
    close(factored(model)({"kernel": HEAD.T}, {}, H, True)[1], HEAD)
    assert factored(model._replace(apply=lambda *x: model.apply(*x))) is None


@pytest.mark.parametrize("outputs", [2, 7])
def test_a_dense_layer_on_sequences_keeps_its_derivatives(monkeypatch, outputs):
    monkeypatch.setattr(matmul, "ROWS", 1)
    model = functional(lambda rngs: nnx.Linear(3, outputs, use_bias=False, rngs=rngs))
    layer, w = lambda h, w: model.apply({"kernel": w}, {}, h, False)[0], HEAD[:outputs].T

    @jax.jit
    def derivatives(*x):
        y, pull = jax.vjp(layer, *x)
        return *pull(y), jax.jvp(layer, x, x)[1]

    assert "optimization_barrier" in str(derivatives.trace(H, w).jaxpr)
    wanted = H @ w @ w.T, np.einsum("bti,bto->io", H, H @ w), 2 * H @ w
    for found, want in zip(derivatives(H, w), wanted, strict=True):
        close(found, want, atol=1e-5)
