"""Rules that synchronise workers, as optax gradient transformations.

A rule goes last in an `optax.chain`, after the local optimizer; `average_gradients` goes first.
`RULES` names them all, with what programs must know of each.
"""

from collections.abc import Sequence
from typing import Any

import jax
import jax.numpy as jnp
import optax

from jaxdist import _equinox
from jaxdist._compat import rules as old_rules
from jaxdist.collectives import Axis
from jaxdist.names import lookup
from jaxdist.rules import averaging, base, grawa, leader
from jaxdist.rules.al_dsgd import al_dsgd
from jaxdist.rules.averaging import (
    average_gradients,
    hierarchical_sgd,
    local_sgd,
    post_local_sgd,
)
from jaxdist.rules.choco import choco
from jaxdist.rules.decoupled import decoupled
from jaxdist.rules.delayed import cocod, dasgd, lasgd
from jaxdist.rules.elastic import eamsgd, easgd
from jaxdist.rules.gossip import ad_psgd, dpsgd, gossip_pga, one_peer_exponential
from jaxdist.rules.grawa import lgrawa, mgrawa
from jaxdist.rules.leader import lsgd
from jaxdist.rules.matcha import matcha
from jaxdist.rules.noloco import noloco
from jaxdist.rules.order import check_order, is_rule
from jaxdist.rules.outer import diloco, slowmo
from jaxdist.rules.overlap import overlap_local_sgd
from jaxdist.rules.push_pull import dppf
from jaxdist.rules.push_sum import sgp
from jaxdist.rules.readings import center, metrics
from jaxdist.rules.reset import reset_every
from jaxdist.rules.row import Rule
from jaxdist.rules.streaming import streaming_diloco

RULES: dict[str, Rule] = {
    "average_gradients": Rule(average_gradients, first=True),
    "local_sgd": Rule(local_sgd, periodic=True),
    "post_local_sgd": Rule(post_local_sgd),
    "hierarchical_sgd": Rule(hierarchical_sgd, grouped=averaging.grouped),
    "easgd": Rule(easgd, periodic=True),
    "eamsgd": Rule(eamsgd, periodic=True, momentum=True),
    "lsgd": Rule(
        lsgd,
        periodic=True,
        asks=lambda options: ("value",),
        barrier=leader.barrier,
        grouped=leader.grouped,
    ),
    "mgrawa": Rule(mgrawa, periodic=True, asks=grawa.asks),
    "lgrawa": Rule(lgrawa, periodic=True, asks=grawa.asks),
    "dppf": Rule(dppf, periodic=True),
    "diloco": Rule(diloco, periodic=True),
    "slowmo": Rule(slowmo, periodic=True),
    "decoupled": Rule(decoupled, periodic=True, table="arrived"),
    "streaming_diloco": Rule(streaming_diloco, late="delay"),
    "lasgd": Rule(lasgd, late="delay", table="delay", bound="max_delay"),
    "cocod": Rule(cocod, periodic=True, late="period"),
    "dasgd": Rule(dasgd, late="delay", table="delay"),
    "overlap_local_sgd": Rule(overlap_local_sgd, periodic=True, late="period"),
    "dpsgd": Rule(dpsgd, periodic=True),
    "gossip_pga": Rule(gossip_pga),
    "matcha": Rule(matcha, periodic=True),
    "one_peer_exponential": Rule(one_peer_exponential, periodic=True),
    "ad_psgd": Rule(ad_psgd, periodic=True),
    "al_dsgd": Rule(al_dsgd, periodic=True, asks=lambda options: ("value",)),
    "sgp": Rule(sgp, periodic=True),
    "noloco": Rule(noloco, periodic=True),
    "choco": Rule(choco, periodic=True),
}

__all__ = [
    "RULES",
    "Rule",
    "center",
    "check_order",
    "communicate",
    "compose",
    "is_rule",
    "metrics",
    "row",
    *RULES,
]


def row(name: str) -> Rule:
    """A rule of `RULES` with its facts; a function that was put there is one without any.

    Raises:
        ValueError: if there is no such rule.

    Example:
        >>> row("eamsgd").momentum, row("lasgd").late
        (True, 'delay')
    """
    entry = lookup(RULES, name, "rule")
    return entry if isinstance(entry, Rule) else Rule(entry, asks=old_rules.asks)


def compose(
    optimizer: optax.GradientTransformation,
    rule: str,
    axis: Axis,
    *,
    reset_inner: bool = False,
    **hyper: Any,
) -> optax.GradientTransformationExtraArgs:
    """Chains a local optimizer and a rule in the order that the rule needs.

    Unless the caller passes `grad=`, the rule receives the chain's input as `grad`, before the
    optimizer clips or scales it. So `mgrawa` and `lgrawa` work in loops that only call
    `tx.update(grads, state, params)`, such as Flax's `TrainState.apply_gradients`.

    Args:
        optimizer: the local optimizer of each worker.
        rule: a name in `RULES`.
        axis: the workers' axis.
        reset_inner: whether the optimizer starts anew after every sync, as clients of federated
            learning do, by `optimizers.reset_every`: its momentum, its moments, its counts and
            schedules. Only for rules that sync every `period` steps, as `local_sgd` and `diloco`.
        **hyper: the rule's hyper-parameters.

    Raises:
        ValueError: if the rule is unknown, or refuses its hyper-parameters, or `reset_inner` is
            asked for and its syncs are not every `period` steps.

    Example:
        >>> import jax, optax, jaxdist
        >>> workers = jaxdist.Workers.create(8, devices=jax.devices()[:1])
        >>> tx = jaxdist.rules.compose(optax.sgd(0.1), "mgrawa", workers.axis, period=16)
    """
    chosen = row(rule)
    made = chosen(axis, **hyper)
    if reset_inner:
        if not chosen.periodic:
            raise ValueError(
                f"reset_inner={reset_inner}: allowed is False; it needs a rule that syncs all at "
                f"once every `period` steps, which {rule} does not"
            )
        optimizer = reset_every(optimizer, chosen.options(**hyper)["period"])
    made = optax.with_extra_args_support(made)

    def chain(part: optax.GradientTransformation) -> optax.GradientTransformationExtraArgs:
        return optax.chain(part, optimizer) if chosen.first else optax.chain(optimizer, part)

    def init(params):
        state = chain(made).init(params)
        check_order(state)
        return state

    needs_grad = lambda: "grad" in chosen.asks(chosen.options(**hyper))
    update = base.passing_gradient(chain, made, needs_grad)
    return optax.GradientTransformationExtraArgs(init, update)


def communicate(
    tx: optax.GradientTransformationExtraArgs,
    state: optax.OptState,
    params: optax.Params,
    *,
    only: Sequence[str] = ("sync", "launch"),
    **extra: Any,
) -> tuple[optax.Params, optax.OptState]:
    """What the rules in a chain do at a sync, without a local step before it.

    The parameters are those after the last local step; the optimizer's part of the chain neither
    acts nor changes.

    Args:
        tx: a chain, as `compose` makes it.
        state: its state.
        params: of this worker.
        only: the parts of the rules that are done, of `rules.base.PARTS`.
        **extra: `step`, and what else the rules need.

    Returns:
        The new parameters and state.

    Example:
        >>> import jax, jax.numpy as jnp, jaxdist, optax
        >>> tx = jaxdist.rules.compose(optax.sgd(0.1), "local_sgd", "w", period=4)
        >>> sync = lambda p: communicate(tx, tx.init(p), p, step=3)[0]
        >>> jax.vmap(sync, axis_name="w")(jnp.array([1.0, 3.0])).tolist()
        [2.0, 2.0]
    """
    arrays = _equinox.arrays(params)
    zeros = jax.tree.map(jnp.zeros_like, arrays)
    updates, new = tx.update(zeros, state, arrays, only=only, **extra)
    params = _equinox.with_arrays(params, optax.apply_updates(arrays, updates))
    return params, jax.tree.map(
        lambda n, old: n if is_rule(n) else old, new, state, is_leaf=is_rule
    )
