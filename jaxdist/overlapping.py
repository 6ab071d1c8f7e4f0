"""Barriers and compiler options that overlap a delayed all-reduce with local steps.

XLA orders a program by its dependencies and its own estimates. Left alone it makes what is to be
summed a step or two after the launch, and waits for the sum as soon as it might divide it. Two
optimization barriers say what is meant. They belong between the operations of `collectives.mean`,
and take arrays of other steps, so they are put into the traced program: rules know nothing of them.
"""

import collections
import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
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

# XLA gives a sum as many products as it expects it to take. Late averages are for links that are
# slower than that, and for workers that come late: each compiler is told that sums take very long.
_PROFILED = {
    "fdo_profile": " ".join(f'costs {{name: "{s}" cost_us: 1e9}}' for s in _STARTS).encode(),
    "xla_gpu_pgle_accuracy_checker": "PGLE_STRICTNESS_LEVEL_OFF",  # of all else it says nothing
    "xla_gpu_enable_latency_hiding_scheduler": True,
    "xla_gpu_experimental_parallel_collective_overlap_limit": len(_STARTS),
    "xla_gpu_all_reduce_combine_threshold_bytes": 2**40,
    "xla_disable_hlo_passes": "all-reduce-contiguous",  # which would copy them into one array
}
_ON_SPARSE_CORES = {
    "xla_enable_async_all_reduce": True,
    "xla_tpu_enable_sparse_core_collective_offload_all_reduce": True,
    "xla_tpu_use_tc_device_shape_on_sc": True,
    "xla_sc_disable_megacore_partitioning": True,
    "xla_jf_crs_combiner_threshold_in_bytes": 2**40,
    "xla_tpu_sparse_core_all_reduce_latency_multiplier": 1e6,
}
_QUEUED = {
    "xla_tpu_sparse_core_all_reduce_offload_min_size_in_bytes": 0,
    "xla_tpu_enable_sparse_core_offload_queuing_in_lhs": True,
    "xla_tpu_sparse_core_offload_queuing_overlap_limit": len(_STARTS),
    "xla_tpu_sparse_core_ici_overlap_limit": len(_STARTS),
    "xla_max_concurrent_async_all_reduces": len(_STARTS),
}
_IN_PRODUCTS = {
    "xla_enable_async_all_reduce": True,
    "xla_tpu_enable_async_collective_fusion_fuse_all_reduce": True,
    "xla_jf_crs_combiner_threshold_in_bytes": 2**20,  # a sum of several arrays is not fused
}
_IN_ALL_PRODUCTS = _IN_PRODUCTS | {
    "xla_lhs_output_fusion_latency_multiplier": 1e-6,
    "xla_lhs_loop_fusion_latency_multiplier": 1e-6,
    "xla_lhs_threshold_for_applying_output_fusion_latency_multiplier": 0.0,
}
_WITH_SPARSE_CORES = ("TPU v5", "TPU v5p", "TPU v6 lite", "TPU v6e")


class Form(NamedTuple):
    """How a machine sums while it computes.

    Attributes:
        options: of its compiler.
        joined: whether the leaves travel as one array.
    """

    options: dict[str, Any]
    joined: bool = False


def form(device: jax.Device, *, slices: int, split: bool) -> Form:
    """The form for such devices, on so many slices or hosts; `split` if a worker has several.

    Example:
        >>> form(jax.devices("cpu")[0], slices=1, split=False)
        Form(options={}, joined=False)
    """
    if device.platform != "tpu":
        return Form(_PROFILED if device.platform == "gpu" else {})
    if slices > 1:  # what counts are the messages between them, which need no help
        return Form(_IN_PRODUCTS)
    if device.device_kind in _WITH_SPARSE_CORES:  # a worker's own sums must not queue behind it
        return Form(_ON_SPARSE_CORES if split else _ON_SPARSE_CORES | _QUEUED)
    # A product carries one collective of one array. Split workers need that for their own.
    return Form(_IN_PRODUCTS) if split else Form(_IN_ALL_PRODUCTS, joined=True)


def overlapped(steps: Callable, joined: bool = False) -> Callable:
    """The same function of several steps, in which each launched average spans the later ones.

        terms, later batches = barrier(terms, later batches);  sums = psum(terms)
        ... the steps until the average is used ...
        sums, their results = barrier(sums, their results);  average = sums / weight

    `workers.spmd(steps, overlap=True)` compiles this, in the `form` of its devices. A compressed
    average that takes several collectives is left to the compiler.

    Args:
        steps: a function of one worker's arrays, its steps each under `jaxdist.steps.at_step`.
        joined: whether the terms of a type are summed as one flat array.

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
        >>> program = workers.spmd(two_steps, overlap=True)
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
            jaxpr = _spanning(jaxpr, begin, end, joined)
        results = jaxpr_as_fun(ClosedJaxpr(jaxpr, closed.consts))(*jax.tree.leaves(args))
        return jax.tree.unflatten(jax.tree.structure(shapes), results)

    return ordered


def _spanning(jaxpr: Jaxpr, begin: int, end: int, joined: bool) -> Jaxpr:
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
    if joined:
        joins, flat, cuts = zip(*map(_as_one, _alike(sums)), strict=True)
        before, sums, finish = [*before, *joins], [*flat], [*cuts, *finish]
    until = [*before, *sums, *meanwhile]
    jaxpr = jaxpr.replace(eqns=[*until, *finish])
    jaxpr = _barrier(jaxpr, len(until), (x for eqn in sums + meanwhile for x in eqn.outvars))
    return _barrier(jaxpr, len(before), [*(x for eqn in sums for x in eqn.invars), *jaxpr.invars])


def _alike(sums: Sequence[JaxprEqn]) -> Iterable[list[JaxprEqn]]:
    """Sums of an array each, by their axes and type."""
    kinds = collections.defaultdict(list)
    for eqn in sums:
        kinds[eqn.primitive, str(eqn.params), _types(eqn.invars)[0].dtype].append(eqn)
    return kinds.values()


def _as_one(sums: Sequence[JaxprEqn]) -> tuple[JaxprEqn, JaxprEqn, JaxprEqn]:
    """Three equations in their place: the terms are joined, summed, and cut."""
    terms = [x for eqn in sums for x in eqn.invars]

    def three(*terms):
        flat = jax.jit(lambda xs: jnp.concatenate([x.ravel() for x in xs]))(terms)
        summed = sums[0].primitive.bind(flat, **sums[0].params)
        sizes, shapes = [x.size for x in terms], [x.shape for x in terms]
        return jax.jit(lambda x: [*map(jnp.reshape, lax.split(x, sizes), shapes)])(summed)

    join, total, cut = jax.make_jaxpr(three)(*_types(terms)).eqns
    results = [x for eqn in sums for x in eqn.outvars]
    return join.replace(invars=terms), total, cut.replace(outvars=results)


def _barrier(jaxpr: Jaxpr, at: int, among: Iterable[Any]) -> Jaxpr:
    """With a barrier before equation `at`, of those arrays of `among` that are read after it."""
    later = jaxpr.eqns[at:]
    read = {*_variables([*(x for eqn in later for x in eqn.invars), *jaxpr.outvars])}
    held = [x for x in _variables(among) if x in read]
    (barrier,) = jax.make_jaxpr(_primitive.bind)(*_types(held)).eqns
    new = dict(zip(held, barrier.outvars, strict=True))
    renamed = lambda xs: [new.get(x, x) if isinstance(x, Var) else x for x in xs]
    later = [eqn.replace(invars=renamed(eqn.invars)) for eqn in later]
    eqns = [*jaxpr.eqns[:at], barrier.replace(invars=[*held]), *later]
    return jaxpr.replace(eqns=eqns, outvars=renamed(jaxpr.outvars))


def _may_send(eqn: JaxprEqn) -> bool:
    """A collective has an effect, its axis; a `shard_map` round it does not show that."""
    inside = (each for jaxpr in jaxprs_in_params(eqn.params) for each in jaxpr.eqns)
    return bool(eqn.effects) or any(map(_may_send, inside))


def _within(scope: str, eqn: JaxprEqn) -> bool:
    return scope in str(eqn.source_info.name_stack)


def _types(atoms: Iterable[Any]) -> list[Any]:
    return [x.aval for x in atoms]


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
