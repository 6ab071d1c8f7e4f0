"""A small language model of images: it reads the pixels row by row, as tokens of 17 grey values."""

import math

import jax
import jax.numpy as jnp

from jaxdist.data import Dataset
from jaxdist.losses import cross_entropy
from jaxdist.models import Model, functional, layers
from jaxdist.models.transformer import Transformer
from jaxdist.tasks import Task, classification

LEVELS, WIDTH = 17, 48
BODY = {"depth": 3, "heads": 2, "mlp_ratio": 2, "dropout": 0.0, "positions": "learned"}


class Reader(layers.Chain):
    """A causal Transformer, with a head for the class on the mean of its outputs.

    Without classes it gives the logits of each next token, `[B, T, LEVELS]`.
    """

    def __init__(self, dataset, classes, rngs):
        self.mean, self.std = dataset.mean, dataset.std
        length, plain = math.prod(dataset.input_shape[:2]), {"remat": False, "scan": False}
        self.body = Transformer(length, LEVELS, WIDTH, **BODY, **plain, tied=True, rngs=rngs)
        self.head = layers.head(WIDTH, classes, rngs) if classes else None

    def chain(self):
        own = {"embed": self.embedded}
        if self.head is not None:
            own["head"] = lambda h: self.head(self.body.norm(h).mean(1))
        return self.body.chain() | own

    def embedded(self, x):
        """Between two grey values the embeddings are mixed, so that SMART has a gradient."""
        mean, std = (jnp.asarray(of)[None, None, None] for of in (self.mean, self.std))
        apart = greys(mean + std * x)[..., None] - jnp.arange(LEVELS)[None, None]
        near = jax.nn.relu(1 - jnp.abs(apart))
        return near @ self.body.embed.embedding[...] + self.body.positions.embedding[...][None]


def greys(pixels: jax.Array) -> jax.Array:
    """Of images in [0, 1] the grey values in [0, 16], `[B, T]`."""
    return (LEVELS - 1) * pixels.mean(-1).reshape(len(pixels), -1)


def classifier(dataset: Dataset) -> Model:
    """What is fine-tuned."""
    return functional(lambda rngs: Reader(dataset, dataset.num_classes, rngs))


def pretraining(dataset: Dataset) -> Task:
    """To tell each pixel from those before it, without any label."""
    task = classification(functional(lambda rngs: Reader(dataset, 0, rngs)), dataset)

    def loss(params, state, batch, key):
        logits, state = task.forward(params, state, batch, key)
        tokens = jnp.rint(greys(batch[0] / 255)).astype(jnp.int32)
        return cross_entropy(logits[:, :-1], tokens[:, 1:]), (state, {})

    return task._replace(loss=loss)
