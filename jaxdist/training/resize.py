"""Workers that begin within a run: in place of ones that are not finite, and as further ones."""

from collections.abc import Callable, Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax.sharding import NamedSharding, PartitionSpec

from jaxdist import rules, stacked
from jaxdist.training import reorder
from jaxdist.training.run import Run
from jaxdist.training.state import TrainState, abstract

Own = tuple[Any, ...]


def joined(own: Own, among: jax.Array | None = None) -> Own:
    """What a worker has that joins others, so that it steers no more than another.

    Its parameters are the rule's centre or, without one, the mean of the workers that are finite;
    its other states are the `typical` ones: those that all share, as a centre and the momentum of
    an outer optimizer, and of the others the mean.

    Args:
        own: as `TrainState.own`, leaves `[W, ...]`.
        among: the rows that are workers, `[W]` bool; None for all.

    Returns:
        The same for one worker, leaves `[...]`.
    """
    params, model_state, opt_state, taken = stacked.typical(own, among)
    if (center := rules.center(opt_state)) is not None:
        params = jax.tree.map(lambda c, p: c.astype(p.dtype) if _moves(p) else p, center, params)
    return params, model_state, opt_state, taken


def make_revive(run: Run) -> jax.stages.Wrapped:
    """Compiles what brings back the workers whose parameters or states are not finite.

    A rule leaves such a worker out, but what it adds to parameters that are NaN changes nothing.
    Here it begins anew, as in `joined`. If no worker is finite all stay as they are.

    Args:
        run: the run.

    Returns:
        A function of the state, whose memory is reused.
    """

    def revive(state: TrainState) -> TrainState:
        ok = stacked.finite(state.own)
        new = stacked.replicate(joined(state.own), run.workers.num)
        rows = lambda x: ok.reshape(-1, *[1] * (x.ndim - 1))
        keep = lambda x, f: jnp.where(rows(x) | ~ok.any(), x, f)
        return state.after(state.step, jax.tree.map(keep, state.own, new))

    return jax.jit(revive, donate_argnums=0, out_shardings=_places(abstract(run)))


def make_resize(run: Run, num: int) -> Callable[[TrainState], TrainState]:
    """Compiles what makes the state of `num` workers one of the run's.

    With fewer workers the first finite ones stay. So that the others' work since the last sync is
    not lost they are all moved by the same, to where the mean of all was:

    x_i <- x_i + mean_j<W x_j - mean_j<V x_j        (V < W workers stay, i < V; finite ones)

    Their other states stay as they are. With more workers the further ones have joined.

    Args:
        run: the run.
        num: the number of workers in the state that is given, laid out as by `with_workers`,
            padded or not.

    Returns:
        A function of the state. All processes must call it together.
    """

    def resize(state: TrainState) -> TrainState:
        ok = np.asarray(_finite(run)(state.own))[:num]
        return _resizing(run, np.argsort(~ok, kind="stable").tolist())(state)

    return resize


def _finite(run: Run) -> jax.stages.Wrapped:
    return jax.jit(stacked.finite, out_shardings=run.workers.replicated)


def _resizing(run: Run, order: Sequence[int]) -> jax.stages.Wrapped:
    """The program of `make_resize`, for saved workers that take the run's places in this order."""
    saved, num, places = len(order), run.workers.num, _places(abstract(run))
    rows = _padded(run, saved)
    exchanges = reorder.plan(order[:num], rows, num, run.workers.mesh.shape["worker"])

    def pad(x, place):
        if len(x) < rows:
            x = jnp.concatenate([x, jnp.broadcast_to(x[:1], (rows - len(x), *x.shape[1:]))])
        return jax.lax.with_sharding_constraint(x, place)

    def fill(x, new):
        return jnp.where((jnp.arange(num) < saved).reshape(-1, *[1] * new.ndim), x, new[None])

    def resize(state: TrainState) -> TrainState:
        given, real = jax.tree.map(pad, state.own, places.own), jnp.arange(rows) < saved
        moved = lambda x, place: reorder.reordered(x, exchanges, num, place)
        own = jax.tree.map(moved, given, places.own)
        if num > saved:
            own = jax.tree.map(fill, own, joined(given, real))
        elif num < saved:
            move = lambda x, old, new: x + (old - new)[None] if _moves(x) else x
            means = stacked.mean(given[0], real), stacked.mean(own[0])
            own = jax.tree.map(move, own[0], *means), *own[1:]
        return state.after(state.step, own)

    return jax.jit(resize, out_shardings=places)


def _padded(run: Run, num: int) -> int:
    """`num`, rounded up to a multiple of the size of the mesh axis "worker"."""
    return num + -num % run.workers.mesh.shape["worker"]


def with_workers(run: Run, num: int, *, padded: bool = False) -> TrainState:
    """The shapes and types of the run's state if it had `num` workers, on the run's devices.

    Rows that divide evenly among the devices are laid out as the run's own are. Otherwise each
    array is split over the devices where one of its dimensions can be, else on all of them.

    Args:
        run: the run.
        num: the number of workers.
        padded: whether rows are added after the workers until they divide evenly, so that no array
            has to be whole on every device.
    """
    mesh, rows = run.workers.mesh, _padded(run, num)

    def one(x):
        if padded or rows == num:
            return jax.ShapeDtypeStruct((rows, *x.shape[1:]), x.dtype, sharding=x.sharding)
        shape = (num, *x.shape[1:])
        fits = [i for i, length in enumerate(shape) if length and length % mesh.size == 0]
        spec = [*[None] * fits[0], mesh.axis_names] if fits else []
        place = NamedSharding(mesh, PartitionSpec(*spec))
        return jax.ShapeDtypeStruct(shape, x.dtype, sharding=place)

    state = abstract(run)
    return state.after(state.step, jax.tree.map(one, state.own))


def programs(run: Run, saved_workers: int | None = None) -> dict[str, jax.stages.Lowered]:
    """The program that revives workers, lowered from shapes.

    Args:
        run: the run.
        saved_workers: the workers of a checkpoint; adds the programs that resume from it.
    """
    found = {"revive": make_revive(run).lower(abstract(run))}
    if saved_workers is not None and saved_workers != run.workers.num:
        saved = with_workers(run, saved_workers, padded=True)
        found["resize check"] = _finite(run).lower(saved.own)
        found["resize"] = _resizing(run, range(saved_workers)).lower(saved)
    return found


def _moves(x: jax.Array) -> bool:
    """Whether a parameter is trained, rather than an integer or a random key that comes along."""
    return jnp.issubdtype(x.dtype, jnp.inexact)


def _places(state: TrainState) -> TrainState:
    return jax.tree.map(lambda x: x.sharding, state)
