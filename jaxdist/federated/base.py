"""What a federated algorithm is: two pure functions, of a client and of the server."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import jax
import jax.numpy as jnp
import optax

from jaxdist.compression import Compressor
from jaxdist.federated.agenda import Agenda, Fleet
from jaxdist.robust import Aggregate
from jaxdist.trees import wide

if TYPE_CHECKING:
    from jaxdist.federated.local import Local

Tree = Any
Weighting = Literal["examples", "uniform"]
"""What a mean over the clients weighs them by."""


class Solver(NamedTuple):
    """How clients descend.

    Attributes:
        tx: the optimizer, which begins anew at each client in each round. It is given the extra
            arguments `step` (the round), `value` and `grad`.
        rate: round -> learning rate, as it is in `tx`, for algorithms with the rate in an equation.
        momentum: of plain or heavy-ball SGD, 0 for none; None for any other optimizer.
        rounds: of the run, for algorithms that end otherwise than they begin; None if not known.
    """

    tx: optax.GradientTransformation
    rate: optax.Schedule
    momentum: float | None = None
    rounds: int | None = None


class Reply(NamedTuple):
    """What a client gives back.

    Attributes:
        mean: what the server gets the weighted mean of.
        sum: what it gets the sum of.
        state: what the client keeps until it is drawn again.
        loss: its mean training loss in the round.
    """

    mean: Tree
    sum: Tree = ()
    state: Tree = ()
    loss: jax.Array | float = 0.0


class Total(NamedTuple):
    """What the server gets of a round, and knows of it.

    Attributes:
        mean: sum_i w_i m_i / sum_i w_i of the replies' `mean`, in float32 or wider.
        sum: the sum of their `sum`.
        replies: how many there were, those that were left out not counted.
        clients: N, the number of all clients.
        first: the mean of the first pass, () of an algorithm without.
        number: the round, int32 from 0.
        solver: how the clients descend.
        key: for random numbers of the server in this round.
        start: the model that the round's first visit began with: in synchronous rounds the newest.
        staleness: the rounds since that was the newest, int32.
        group: whose round it is, see `agenda.Visits`; int32.
    """

    mean: Tree
    sum: Tree
    replies: jax.Array
    clients: int
    first: Tree
    number: jax.Array
    solver: Solver
    key: jax.Array
    start: Tree = ()
    staleness: jax.Array | int = 0
    group: jax.Array | int = 0


class Privacy(NamedTuple):
    """The Gaussian mechanism that `private` put around an algorithm.

    Attributes:
        noise: the noise multiplier, above 0.
        delta: at which a run reports its epsilon; None for the default.
        client: the function that clips, by which a run notices that it was replaced or wrapped.
        server: the function that adds the noise, likewise.
    """

    noise: float
    delta: float | None
    client: Callable[..., Reply]
    server: Callable[..., tuple[Tree, Tree]]


class Algorithm(NamedTuple):
    """A federated algorithm, written for one client and for the server.

    Attributes:
        client: `client(local, server, state) -> Reply`: `local` is the client's data and what it
            can do with them, `server` the server's state, `state` the client's own.
        server: `server(params, state, total) -> (params, state)`.
        server_state: `server_state(params, solver)`, the server's state before the first round.
        client_state: `client_state(params)`, a client's before it is drawn first.
        first: `first(local, server) -> Tree`, what clients send in a pass before their steps; its
            mean is in `Local.first` and `Total.first`. It costs an all-reduce of its own. None
            for no such pass.
        weighting: what means weigh clients by.
        whole: whether clients go through all their examples besides their steps.
        sgd: whether clients must descend by SGD without Nesterov's momentum.
        check: `check(solver, task)` raises a ValueError if the algorithm cannot be run so.
        aggregate: what stands for the mean of the clients; None for the mean itself.
        compressor: what changes are compressed by on their way; None for float32.
        agenda: `agenda(fleet)`, who is visited when and with which model; None for synchronous
            rounds of a cohort.
        wrong: what is wrong with a reply that is not finite, for the log.
        privacy: set by `private` if it adds noise; the server then also acts in rounds without
            replies.
    """

    client: "Callable[[Local, Tree, Tree], Reply]"
    server: Callable[[Tree, Tree, Total], tuple[Tree, Tree]]
    server_state: Callable[[Tree, Solver], Tree] = lambda params, solver: ()
    client_state: Callable[[Tree], Tree] = lambda params: ()
    first: "Callable[[Local, Tree], Tree] | None" = None
    weighting: Weighting = "examples"
    whole: bool = False
    sgd: bool = False
    check: Callable[..., None] = lambda solver, task: None
    aggregate: Aggregate | None = None
    compressor: Compressor | None = None
    agenda: Callable[[Fleet], Agenda] | None = None
    wrong: str = "not finite"
    privacy: Privacy | None = None


def difference(new: Tree, old: Tree) -> Tree:
    """`new - old`, in float32 or wider."""
    return jax.tree.map(jnp.subtract, wide(new), wide(old))


def moved(params: Tree, change: Tree, by: Any = 1.0) -> Tree:
    """`params + by * change`, in the parameters' types."""
    return jax.tree.map(lambda x, d: (x + by * d).astype(x.dtype), params, change)


def zeros(params: Tree) -> Tree:
    """Zeros like the parameters, in float32 or wider."""
    return jax.tree.map(jnp.zeros_like, wide(params))
