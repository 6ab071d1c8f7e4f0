"""What keeps a late average on its way during the steps that do not need it: barriers, options.

XLA orders a program by its dependencies and its own estimates. Left alone it makes what is to be
summed a step or two after the launch, and waits for the sum as soon as it might divide it. Two
optimization barriers say what is meant. They belong between the operations of `collectives.mean`,
and take arrays of other steps, so they are put into the traced program: rules know nothing of them.
"""

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import jax
from jax import lax
from jax.extend.core import (
    ClosedJaxpr,
    Jaxpr,
    JaxprEqn,
    Primitive,
    Var,
    jaxpr_as_fun,
    jaxprs_in_params,
)
from jax.interpreters import batching, mlir

LAUNCH, SYNC = "launch_of_rule", "sync_of_rule"
"""The `jax.named_scope` of what a rule does at a launch, and at its other syncs."""

_STARTS = ("all-reduce-start", *(f"all-reduce-start.{i}" for i in range(1, 64)))

OPTIONS: dict[str, dict[str, Any]] = {
    # Sums run inside matrix products, large arrays each by itself; else nothing runs meanwhile.
    "tpu": {
        "xla_enable_async_all_reduce": True,
        "xla_tpu_enable_async_collective_fusion_fuse_all_reduce": True,
        "xla_jf_crs_combiner_threshold_in_bytes": 2**20,
    },
    # XLA gives a sum as many products as it expects it to take. Late averages are for links that
    # are slower than that, and for workers that come late: a profile says that sums take very long.
    "gpu": {
        "fdo_profile": " ".join(f'costs {{name: "{s}" cost_us: 1e9}}' for s in _STARTS).encode(),
        "xla_gpu_pgle_accuracy_checker": "PGLE_STRICTNESS_LEVEL_OFF",  # of all else it says nothing
        "xla_gpu_enable_latency_hiding_scheduler": True,
        "xla_gpu_experimental_parallel_collective_overlap_limit": len(_STARTS),
        "xla_gpu_all_reduce_combine_threshold_bytes": 2**40,
        "xla_disable_hlo_passes": "all-reduce-contiguous",  # which would copy them into one array
    },
}
"""Of each platform's compiler, for programs that use a sum steps after its launch."""


def overlapped(steps: Callable) -> Callable:
    """The same function of several steps, in which each launched average spans the later ones.

        terms, later batches = barrier(terms, later batches);  sums = psum(terms)
        ... the steps until the average is used ...
        sums, their results = barrier(sums, their results);  average = sums / weight

    Compile it with `workers.asynchronous`. A compressed average that takes several collectives is
    left to the compiler.

    Args:
        steps: a function of one worker's arrays, its steps each under `jaxdist.steps.at_step`.

    Example:
        >>> import jax.numpy as jnp, jaxdist
        >>> from jaxdist.steps import at_step
        >>> workers = jaxdist.Workers.create(2, devices=jax.devices()[:1])
        >>> rule = jaxdist.rules.lasgd(workers.axis, period=1, delay=1)
        >>> def two_steps(t, x):
        ...     state = rule.init(x)
        ...     for i in range(2):
        ...         with at_step(i):
        ...             update, state = rule.update(jnp.ones(()), state, x, step=t + i)
        ...         x += update
        ...     return t + 2, x
        >>> program = workers.spmd(overlapped(two_steps), compiler_options=workers.asynchronous)
        >>> program(0, jnp.array([0.0, 2.0]))[1].tolist()
        [3.0, 3.0]
    """

    def ordered(*args):
        closed, shapes = jax.make_jaxpr(steps, return_shape=True)(*args)
        jaxpr = closed.jaxpr
        runs = itertools.groupby(jaxpr.eqns, lambda eqn: _within(LAUNCH, eqn))
        at, launches = 0, []
        for is_launch, eqns in runs:
            begin, at = at, at + len([*eqns])
            launches += [(begin, at)] * is_launch
        for begin, end in reversed(launches):  # so that those before it keep their places
            jaxpr = _spanning(jaxpr, begin, end)
        results = jaxpr_as_fun(ClosedJaxpr(jaxpr, closed.consts))(*jax.tree.leaves(args))
        return jax.tree.unflatten(jax.tree.structure(shapes), results)

    return ordered


def _spanning(jaxpr: Jaxpr, begin: int, end: int) -> Jaxpr:
    """With both barriers for the launch that is the equations from `begin` to `end`."""
    awaited: set[Var] = set()
    waits = lambda eqn: not awaited.isdisjoint(_variables(eqn.invars))
    before, sums, meanwhile, finish = list(jaxpr.eqns[:begin]), [], [], []
    for at, eqn in enumerate(jaxpr.eqns[begin:], begin):
        if waits(eqn) and _within(SYNC, eqn):
            finish += jaxpr.eqns[at:]
            break
        if waits(eqn) and _may_send(eqn):
            return jaxpr
        if waits(eqn):
            finish.append(eqn)
            awaited.update(eqn.outvars)
        elif at >= end:
            meanwhile.append(eqn)
        elif eqn.primitive.name.startswith("psum"):
            sums.append(eqn)
            awaited.update(eqn.outvars)
        else:
            before.append(eqn)
    if not sums or any(map(_may_send, before[begin:])):
        return jaxpr
    until = [*before, *sums, *meanwhile]
    jaxpr = jaxpr.replace(eqns=[*until, *finish])
    jaxpr = _barrier(jaxpr, len(until), (x for eqn in sums + meanwhile for x in eqn.outvars))
    return _barrier(jaxpr, len(before), [*(x for eqn in sums for x in eqn.invars), *jaxpr.invars])


def _barrier(jaxpr: Jaxpr, at: int, among: Iterable[Any]) -> Jaxpr:
    """With a barrier before equation `at`, of those arrays of `among` that are read after it."""
    later = jaxpr.eqns[at:]
    read = {*_variables([*(x for eqn in later for x in eqn.invars), *jaxpr.outvars])}
    held = [x for x in _variables(among) if x in read]
    (barrier,) = jax.make_jaxpr(_primitive.bind)(*(x.aval for x in held)).eqns
    new = dict(zip(held, barrier.outvars, strict=True))
    renamed = lambda xs: [new.get(x, x) if isinstance(x, Var) else x for x in xs]
    later = [eqn.replace(invars=renamed(eqn.invars)) for eqn in later]
    eqns = [*jaxpr.eqns[:at], barrier.replace(invars=held), *later]
    return jaxpr.replace(eqns=eqns, outvars=renamed(jaxpr.outvars))


def _may_send(eqn: JaxprEqn) -> bool:
    """A collective has an effect, its axis; a `shard_map` round it does not show that."""
    inside = (each for jaxpr in jaxprs_in_params(eqn.params) for each in jaxpr.eqns)
    return bool(eqn.effects) or any(map(_may_send, inside))


def _within(scope: str, eqn: JaxprEqn) -> bool:
    return scope in str(eqn.source_info.name_stack)


def _variables(atoms: Iterable[Any]) -> Sequence[Var]:
    """Each once, and without the literals."""
    return list(dict.fromkeys(x for x in atoms if isinstance(x, Var)))


# `lax.optimization_barrier`, but what all workers share does not count as varying after it.
_primitive = Primitive("barrier")
_primitive.multiple_results = True
_primitive.def_impl(lambda *arrays: arrays)
_primitive.def_abstract_eval(lambda *arrays: arrays)
mlir.register_lowering(_primitive, mlir.lower_fun(lambda *arrays: lax.optimization_barrier(arrays)))
batching.primitive_batchers[_primitive] = lambda arrays, dims: (_primitive.bind(*arrays), dims)
