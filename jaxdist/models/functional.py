"""NNX modules as pure functions."""

import functools
import inspect
from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from flax import nnx

from jaxdist.checks import check_key
from jaxdist.models import low_rank, matmul, precision, scanned

Params = dict[str, Any]
State = dict[str, Any]

_STATE = nnx.Not(nnx.Any(nnx.Param, nnx.RngState))
_LARGE = 2**22  # numbers of a parameter that is drawn by itself: each device draws its part


class Model(NamedTuple):
    """A model as pure functions of nested dicts of arrays; any model library can fill it in.

    Attributes:
        init: `init(key) -> (params, state)`; `state` is `{}` where nothing but parameters is kept.
        apply: `apply(params, state, x, train, key=None) -> (y, new_state)`. `train` is a Python
            bool, `key` a PRNG key, which a model with dropout needs in training. In training
            BatchNorm uses the batch's statistics and `new_state` has the running ones moved towards
            them; in evaluation it uses the running ones and `new_state` is `state`.
        statistics: `statistics(params, state, x) -> state` with the batch's own statistics in place
            of the running ones, dropout off; None where the library does not offer it.
        chain: `chain(params, state, key=None) -> {name: function}`, the layers in training mode and
            their order, each a function of the output of the one before, with the same dropout in
            every call; None where the model has no such layers.
        computing: `computing(dtype) -> Model`, the same model with its layers computed in another
            type, as `jnp.bfloat16`; parameters, norms, statistics and what it gives stay as wide as
            they are. None where the library does not offer it.
        layer_axis: `layer_axis(path) -> axis`, along which the leaf of that path stacks layers, as
            rules take it, or None; None where no leaf does.
        tensor_axis: `tensor_axis(path) -> axis`, from the last on, which is -1, along which the
            leaf of that path is split over devices that have the same examples, or None for a whole
            one; None where the model does not say.
        stages: `stages(params, state, x) -> maps`, the feature maps `[B, h, w, C]` in evaluation
            mode, after the ReLU and before pooling, from the shallowest to the deepest; None where
            the model has none.
        finish: `finish(params, state, h) -> y`, what `apply` gives in evaluation mode for an x with
            the deepest map h; None without `stages`.
        features: `features(params, state, x) -> [B, ...]`, the input of the last layer in
            evaluation mode; None where the model does not offer it.
        hidden: `hidden(params, state, x, train, key=None) -> (h, head, new_state)`, the final
            hidden states `[B, T, E]` and the output matrix `[V, E]` of a language model whose
            logits are `h @ head.T`. A loss can then avoid holding all logits. None for other
            models.
        dense_axes: `dense_axes(path) -> (inputs, outputs)`, the numbers of input and output axes
            if the leaf is a dense layer's kernel, else None; None where the model does not say.
    """

    init: Callable[[jax.Array], tuple[Params, State]]
    apply: Callable[..., tuple[jax.Array, State]]
    statistics: Callable[[Params, State, jax.Array], State] | None = None
    chain: Callable[..., dict[str, Callable[[jax.Array], jax.Array]]] | None = None
    computing: Callable[[Any], "Model"] | None = None
    layer_axis: Callable[[str], int | None] | None = None
    tensor_axis: Callable[[str], int | None] | None = None
    stages: Callable[[Params, State, jax.Array], tuple[jax.Array, ...]] | None = None
    finish: Callable[[Params, State, jax.Array], jax.Array] | None = None
    features: Callable[[Params, State, jax.Array], jax.Array] | None = None
    hidden: Callable[..., tuple[jax.Array, jax.Array, State]] | None = None
    dense_axes: Callable[[str], low_rank.Axes | None] | None = None


def functional(make: Callable[[nnx.Rngs], nnx.Module], *, dtype: Any = None) -> Model:
    """Turns a constructor of an NNX module into a `Model`.

    Any module works whose call is `y = module(x)` and which leaves training and evaluation to NNX's
    own flags (`deterministic`, `use_running_average`). One with a method `chain()`, the layers by
    name and in order, as `layers.Chain` has it, offers them; so does one with `maps(x)` and
    `finish(h)`, as `layers.Staged` has them, and one with `hidden(x) -> (h, head)`. `params` holds
    its `nnx.Param`s, `state` every other variable except random streams, whose keys come from
    `apply`'s `key` at each call.
    Parameters with the metadata `deviation` start normal with that standard deviation, all but very
    large ones from one draw: separate draws, as initializers make them, take XLA several times
    longer to compile.

    Args:
        make: builds the module from an `nnx.Rngs`; called once here, without computing anything,
            and once per `init`.
        dtype: the type in which its layers compute; None for that of the parameters.

    Returns:
        The `Model`. Its functions work inside jit, grad, vmap and shard_map.

    Example:
        >>> import jax, jax.numpy as jnp
        >>> from flax import nnx
        >>> model = functional(lambda rngs: nnx.Linear(3, 2, rngs=rngs))
        >>> params, state = model.init(jax.random.key(0))
        >>> y, state = model.apply(params, state, jnp.ones((4, 3)), train=True)
        >>> y.shape, sorted(params), state
        ((4, 2), ['bias', 'kernel'], {})
    """
    module = nnx.eval_shape(lambda: make(nnx.Rngs(0)))
    if dtype is not None:
        precision.compute_in(module, dtype)
    for _, layer in nnx.iter_modules(module):
        if isinstance(layer, nnx.Linear) and layer.dot_general is jax.lax.dot_general:
            layer.dot_general = matmul.dot_general
    param_keys, stream_keys, state_keys = (
        nnx.to_pure_dict(nnx.state(module, kind)) for kind in (nnx.Param, nnx.RngState, _STATE)
    )
    module.train()
    training = nnx.graphdef(module)
    module.eval()
    evaluation = nnx.graphdef(module)
    module.set_attributes(
        nnx.BatchNorm, use_running_average=False, momentum=0.0, raise_if_not_found=False
    )
    measuring = nnx.graphdef(module)

    def merge(graphdef, params, state, key):
        params, state = _with_keys(param_keys, params), _with_keys(state_keys, state)
        # Plain arrays, not nnx.State: merge then makes new variables, which grad may trace through.
        module = nnx.merge(graphdef, params, _streams(stream_keys, key), state)
        low_rank.use_factors(module)
        return module

    def run(graphdef, params, state, x, key=None, call=lambda module, x: module(x)):
        module = merge(graphdef, params, state, key)
        return finished(call(module, x)), _pure(nnx.state(module, _STATE))

    finished = precision.widened if dtype is not None else lambda y: y

    @jax.jit
    def init(key):
        rngs = nnx.Rngs(key)
        module = make(rngs)
        params = nnx.state(module, nnx.Param)
        _draw(params, rngs())
        return _pure(params), _pure(nnx.state(module, _STATE))

    def apply(params, state, x, train, key=None):
        if not train:
            return run(evaluation, params, state, x)[0], state
        if stream_keys:
            check_key(key, "training this model")
        return run(training, params, state, x, key)

    def hidden(params, state, x, train, key=None):
        if train and stream_keys:
            check_key(key, "training this model")
        module = merge(training if train else evaluation, params, state, key if train else None)
        h, head = module.hidden(x)
        return h, head, _pure(nnx.state(module, _STATE)) if train else state

    vars(hidden)["of"] = apply  # see `factored`

    def statistics(params, state, x):
        return run(measuring, params, state, x)[1]

    def stages(params, state, x):
        return run(evaluation, params, state, x, call=lambda module, x: module.maps(x))[0]

    def finish(params, state, h):
        return run(evaluation, params, state, h, call=lambda module, h: module.finish(h))[0]

    def features(params, state, x):
        return run(evaluation, params, state, x, call=_below_last_layer)[0]

    layers, staged = getattr(module, "chain", None), hasattr(module, "maps")

    def chain(params, state, key=None):
        names = layers() if layers is not None else ()

        def layer(i, name):
            own = None if key is None else jax.random.fold_in(key, i)

            def of(h):
                return merge(training, params, state, own).chain()[name](h)

            return of

        return {name: layer(i, name) for i, name in enumerate(names)}

    stacks = scanned.paths(module)
    return Model(
        init,
        apply,
        statistics,
        chain if layers is not None else None,
        lambda dtype: functional(make, dtype=dtype),
        functools.partial(scanned.layer_axis, stacks) if stacks else None,
        getattr(module, "tensor_axis", None),
        stages if staged else None,
        finish if staged else None,
        features if layers is not None else None,
        hidden if _has_hidden_states(module) else None,
        low_rank.dense_axes(module).get,
    )


def factored(model: Model) -> Callable[..., tuple[jax.Array, jax.Array, State]] | None:
    """`model.hidden`, or None if `_replace(apply=...)` has since given the model other logits."""
    return model.hidden if getattr(model.hidden, "of", model.apply) is model.apply else None


def _has_hidden_states(module: nnx.Module) -> bool:
    """Whether `hidden` is a method: it is also a common name for a layer."""
    return inspect.ismethod(getattr(module, "hidden", None))


def _below_last_layer(module: Any, h: jax.Array) -> jax.Array:
    for layer in list(module.chain().values())[:-1]:
        h = layer(h)
    return h


def _draw(params, key):
    """Fills the parameters that have a `deviation`."""
    variables = jax.tree.leaves(params, is_leaf=lambda leaf: isinstance(leaf, nnx.Variable))
    drawn = [v for v in variables if "deviation" in v.get_metadata()]
    for i, large in enumerate(v for v in drawn if v.size >= _LARGE):
        values = jax.random.normal(jax.random.fold_in(key, i), large.shape, jnp.float32)
        large.set_value(large.deviation * values)
    drawn = [v for v in drawn if v.size < _LARGE]
    ends = np.cumsum([0, *(v.size for v in drawn)])
    pieces = jnp.split(jax.random.normal(key, (int(ends[-1]),), jnp.float32), ends[1:-1])
    for variable, piece in zip(drawn, pieces, strict=False):
        variable.set_value(variable.deviation * piece.reshape(variable.shape))


def _pure(variables):
    """An `nnx.State` as nested dicts with string keys."""

    def with_strings(tree):
        if not isinstance(tree, dict):
            return tree
        return {str(name): with_strings(child) for name, child in tree.items()}

    return with_strings(nnx.to_pure_dict(variables))


def _with_keys(keys, tree):
    """`tree` with NNX's own keys, which are integers in lists."""
    if not isinstance(keys, dict):
        return tree
    return {name: _with_keys(child, tree[str(name)]) for name, child in keys.items()}


def _streams(keys, key):
    """One independent PRNG key for each random stream of the module, and counters at zero."""
    leaves, treedef = jax.tree.flatten(keys)
    if key is None and leaves:
        key = jax.random.key(0)  # never drawn from: dropout is off
    return treedef.unflatten(
        jax.random.fold_in(key, i)
        if jnp.issubdtype(leaf.dtype, jax.dtypes.prng_key)
        else jnp.zeros(leaf.shape, leaf.dtype)
        for i, leaf in enumerate(leaves)
    )
