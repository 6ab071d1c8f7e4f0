"""Interventional recognition (IERN): an image is classified as if its colour were any.

Features h = F(x) are taken apart into e = E(h), which is to tell the class and not the colour, and
c = C(h), which is to do the opposite; R makes h of them again. The features c of each colour j have
a centre m_j, and the scores of an image are the mean over the colours:

    scores(x) = mean_j K(R(e, m_j))

D_E tells the class from e, D_C the colour from c. A step of training has three turns, each with its
own Adam: D_E and D_C learn; E and C learn to mislead them on the other's features, and with R to
keep h; then F, E and K learn the class.

Reference: Chen et al. 2022 (arXiv 2107.12096), as read in its code, where all parts but D_E, D_C
and K are convolutions, on maps of 7 x 7 positions; here they are dense layers.
"""

import functools
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax
from jax import lax

from experiments.studies.common import fitting
from jaxdist.losses import center_pull, cross_entropy, uniform_mse
from jaxdist.models import Model, mlp

WIDTH = 64  # of hidden layers
PULL = 5e-4  # the weight of the distances between c and the centres

Params = dict[str, Any]


class Parts(NamedTuple):
    """The networks; `m` are parameters alone."""

    F: Model
    E: Model
    C: Model
    R: Model
    D_E: Model
    D_C: Model
    K: Model

    def of(self, name: str, params: Params, x: jax.Array) -> jax.Array:
        """What one of them gives."""
        return getattr(self, name).apply(params[name], {}, x, False)[0]

    def apart(self, params: Params, h: jax.Array) -> tuple[jax.Array, jax.Array]:
        """E(h) and C(h)."""
        return self.of("E", params, h), self.of("C", params, h)

    def together(self, params: Params, e: jax.Array, c: jax.Array) -> jax.Array:
        """R(e, c)."""
        return self.of("R", params, jnp.concatenate([e, c], 1))

    def features(self, params: Params, x: jax.Array) -> jax.Array:
        """The features e by which an image is classified, `[B, D]`."""
        return self.of("E", params, self.of("F", params, x))

    def scores(self, params: Params, x: jax.Array) -> jax.Array:
        """The logits of the classes, `[B, K]`."""
        e = self.features(params, x)
        under = lambda m: self.of("K", params, self.together(params, e, jnp.tile(m, (len(e), 1))))
        return jax.vmap(under)(params["m"]).mean(0)


def parts(base: Model, size: int, classes: int, colours: int) -> Parts:
    """The networks after one that gives features `[B, size]`."""
    dense = lambda inputs, outputs: mlp((inputs,), outputs, widths=(WIDTH,))
    apart = dense(size, size), dense(size, size), dense(2 * size, size)
    return Parts(
        base, *apart, dense(size, classes), dense(size, colours), mlp((size,), classes, widths=())
    )


def model(networks: Parts, size: int, colours: int) -> Model:
    """All of them as one, which gives the scores."""

    def init(key):
        of_centres, *keys = jax.random.split(key, 1 + len(networks))
        made = zip(networks._fields, networks, keys, strict=True)
        params = {name: network.init(key)[0] for name, network, key in made}
        return params | {"m": 0.1 * jax.random.normal(of_centres, (colours, size))}, {}

    return Model(init, lambda params, state, x, *_: (networks.scores(params, x), state))


def judging(networks: Parts, params: Params, batch: Any) -> jax.Array:
    """The loss of D_E and D_C."""
    x, y, colour = batch
    e, c = networks.apart(params, networks.of("F", params, x))
    of_class, of_colour = networks.of("D_E", params, e), networks.of("D_C", params, c)
    return (cross_entropy(of_class, y) + cross_entropy(of_colour, colour)) / 2


def parting(networks: Parts, params: Params, batch: Any) -> jax.Array:
    """The loss of E, C, R and the centres, whose own gradient has the weight 1."""
    x, _, colour = batch
    h = networks.of("F", params, x)
    e, c = networks.apart(params, h)
    misled = uniform_mse(networks.of("D_E", params, c)) + uniform_mse(networks.of("D_C", params, e))
    pull = PULL * center_pull(c, lax.stop_gradient(params["m"]), colour)
    pull += center_pull(lax.stop_gradient(c), params["m"], colour)
    return misled / 2 + pull + jnp.square(networks.together(params, e, c) - h).mean()


def classifying(networks: Parts, params: Params, batch: Any) -> jax.Array:
    """The loss of F, E and K."""
    x, y, _ = batch
    return cross_entropy(networks.scores(params, x), y)


TURNS = (
    (("D_E", "D_C"), judging),
    (("E", "C", "R", "m"), parting),
    (("F", "E", "K"), classifying),
)
"""What learns in each turn, and by which loss."""


@functools.lru_cache(maxsize=4)
def program(networks: Parts, steps: int, rate: float) -> fitting.Program:
    """Compiles the training; F learns at half the rate."""
    slower = optax.masked(optax.scale(0.5), lambda own: {name: name == "F" for name in own})
    tx = optax.chain(optax.adam(optax.cosine_decay_schedule(rate, steps), b1=0.5), slower)
    chosen = lambda params, names: {name: params[name] for name in names}

    def take(turn, params, moments, batch):
        names, loss = turn
        own = chosen(params, names)
        slope = jax.grad(lambda own: loss(networks, params | own, batch))(own)
        updates, moments = tx.update(slope, moments, own)
        return params | optax.apply_updates(own, updates), moments

    @jax.jit
    def train(point, examples, rows, key):
        def step(carry, rows):
            params, before = carry
            batch, after = jax.tree.map(lambda a: a[rows], examples), []
            for turn, moments in zip(TURNS, before, strict=True):
                params, moments = take(turn, params, moments, batch)
                after.append(moments)
            return (params, after), None

        begin = point[0], [tx.init(chosen(point[0], names)) for names, _ in TURNS]
        return lax.scan(step, begin, rows)[0][0], {}

    return train
