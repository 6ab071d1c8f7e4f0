"""Learning without forgetting."""

import jax
import jax.numpy as jnp

from jaxdist.checks import check_above, check_between
from jaxdist.continual.methods.base import INACTIVE, Method, plain_loss
from jaxdist.losses import soft_cross_entropy


def lwf(*, strength: float = 1.0, temperature: float = 2.0) -> Method:
    """LwF: on a new task's inputs the model answers for earlier tasks as it did before.

    l = 1/t (l(B) + strength sum_{j < t} mean_x H(softmax(z'_j / T), softmax(z_j / T)))

    in the t-th task. z_j are the logits that are active for task j; z'_j are those of the model
    that the last task ended with, as far as they were active then. So in a "class" stream the new
    classes have the probability 0 in the answers that are to be kept.

    Args:
        strength: at least 0.
        temperature: T, above 0.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="domain")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = lwf()
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.65)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> lwf(temperature=0.0)
        Traceback (most recent call last):
        ValueError: temperature=0.0: allowed are finite numbers above 0

    Reference: Li and Hoiem 2016, from memory; the weights, the zeros, and that there is no factor
        T^2, as read in van de Ven's code.
    """
    check_between("strength", strength, 0, jnp.inf)
    check_above("temperature", temperature)

    def init(params, stream):
        return params, jnp.zeros(stream.masks.shape[1:], bool)

    def objective(network, params, memory, batch, key):
        before, active = memory
        new, old = network.logits(params, batch.x, key), network.logits(before, batch.x)

        def of_task(now, then):
            z, known = (jnp.where(mask[None], z, INACTIVE) for mask, z in ((now, new), (then, old)))
            return soft_cross_entropy(z, known, temperature=temperature).mean() / temperature**2

        earlier = jnp.arange(len(active)) < network.now
        apart = jnp.where(earlier, jax.vmap(of_task)(network.masks, active), 0).sum()
        here = plain_loss(network, params, None, batch, key)
        return (here + strength * apart) / (network.now + 1)

    def finish(learner, end):
        network = end.network
        ended = jnp.arange(len(network.masks))[:, None] <= network.now
        return learner._replace(memory=(learner.params, network.masks & ended))

    return Method(init=init, objective=objective, finish=finish)
