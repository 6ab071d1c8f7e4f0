"""The state of a run: all that a checkpoint holds."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist import stacked
from jaxdist.training import frozen
from jaxdist.training.portable import flatten, replaced
from jaxdist.training.run import Run


class TrainState(NamedTuple):
    """One run between two steps.

    Attributes:
        step: the number of steps done, int32 `[]`.
        key: the base key; worker i at its step t uses `fold_in(fold_in(key, t), i)`.
        params: the workers' parameters, `[W, ...]`; only the trained ones, see `frozen`.
        model_state: the workers' other variables (BatchNorm statistics), `[W, ...]`.
        opt_state: the workers' optimizer and rule states, `[W, ...]`.
        taken: the local steps that each worker has taken, int32 `[W]`: `step`, unless the rounds
            are count-triggered.
        extra: what the run's way keeps besides the workers, as a server's state; see `Way.extra`.
    """

    step: jax.Array
    key: jax.Array
    params: Any
    model_state: Any
    opt_state: Any
    taken: jax.Array
    extra: Any = ()

    @property
    def shared(self) -> tuple[jax.Array, jax.Array]:
        """What all workers share."""
        return self.step, self.key

    @property
    def own(self) -> tuple[Any, ...]:
        """What each worker has of its own."""
        return self[2:-1]

    def after(self, step: jax.Array, own: tuple[Any, ...], extra: Any = None) -> "TrainState":
        """The state with other steps done and other workers; `extra` stays if it is None."""
        return TrainState(*(step, self.key, *own, self.extra if extra is None else extra))


def create(run: Run) -> TrainState:
    """The state at step 0: all workers start from the same parameters.

    Raises:
        ValueError: if the run has a start that cannot be read, or does not fit its model.
    """
    return _creation(run)(given_leaves(run))


def given_leaves(run: Run) -> dict[str, jax.Array]:
    """The leaves of the run's start on the devices, each sharded as a worker's own is.

    They are placed one by one, so a device never holds more than its share of the model. The
    initialiser's values for them are dead code in `create`, and are not computed. The
    frozen weights of a run that has any are placed with them.
    """
    if run.task.split is not None:
        return frozen.begin(run)
    if run.start is None:
        return {}
    state = abstract(run)
    model = state.params, state.model_state
    of_workers = flatten(model)

    def place(name: str, x: np.ndarray) -> jax.Array:
        spec = jax.P(*of_workers[name].sharding.spec[1:])
        return frozen.put(x, jax.NamedSharding(run.workers.mesh, spec))

    of_one = jax.tree.map(lambda x: jax.ShapeDtypeStruct(x.shape[1:], x.dtype), model)
    return run.start.given(of_one, place)


def programs(run: Run) -> dict[str, jax.stages.Lowered]:
    """The programs of `create`, lowered from shapes; the run's start is not read."""
    lowered = {"create": _creation(run).lower({})}
    if run.task.split is not None and run.start is None:
        names = list(frozen.by_name(frozen.abstract_frozen(run)))
        lowered["create: frozen"] = frozen.computation(run, names).lower({})
    return lowered


def _creation(run: Run) -> jax.stages.Wrapped:
    place = jax.tree.map(lambda x: x.sharding, abstract(run))
    options = None
    if run.workers.mesh.devices.flat[0].platform == "cpu":
        options = {"xla_backend_optimization_level": 1}  # same numbers, half the time to compile
    make = lambda given: _initial(run, given)
    return jax.jit(make, out_shardings=place, compiler_options=options)


def initial_model(run: Run) -> tuple[Any, Any]:
    """The initialiser's parameters and other variables, of the whole model."""
    return run.task.init(frozen.init_key(run))


def initial_trained(run: Run, given: Mapping[str, Any] = MappingProxyType({})) -> tuple[Any, Any]:
    """The trained parameters and other variables that every worker starts from.

    Args:
        run: the run.
        given: the leaves of its start, by name.
    """
    if run.task.split is None:
        return tuple(replaced(initial_model(run), given))
    params, _, model_state = frozen.divided(run, given)
    return params, model_state


def abstract(run: Run) -> TrainState:
    """The shapes, types and shardings of the run's state, without computing it; traced once."""
    known = vars(run)  # where a run's cached properties are, too
    if "abstract" not in known:
        shapes = jax.eval_shape(lambda: _initial(run))
        shared = [run.workers.replicated] * len(shapes.shared)
        place = (*shared, *run.workers.shardings(shapes.own), run.way.places(run, shapes.extra))
        known["abstract"] = jax.tree.map(
            lambda x, sharding: jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=sharding),
            shapes,
            TrainState._make(place),
        )
    return known["abstract"]


def _initial(run: Run, given: Mapping[str, Any] = MappingProxyType({})) -> TrainState:
    _, key = jax.random.split(jax.random.key(run.seed))
    model = initial_trained(run, given)
    params, model_state = stacked.replicate(model, run.workers.num)
    opt_state = jax.vmap(run.tx.init)(params)
    taken = jnp.zeros(run.workers.num, jnp.int32)
    extra = run.way.extra(run, model)
    return TrainState(jnp.int32(0), key, params, model_state, opt_state, taken, extra)
