"""Blocks that are alike: one after the other in a loop, and their activations computed anew."""

from collections.abc import Callable, Sequence
from typing import Any

import jax
import jax.numpy as jnp
from flax import nnx
from jax import lax


class Scanned(nnx.Module):
    """Blocks of one structure, run one after the other by a loop over their stacked parameters.

    Compiling takes as long for many blocks as for one. The parameters are those of the first block
    with a new first axis of the blocks; every block draws random numbers of its own. Where all
    begin alike, or are drawn later, `[block] * depth` does.

    Args:
        blocks: modules with the same options and shapes, of which each is a function of the output
            of the one before, and that hold parameters only.
        remat: whether the gradient computes the activations inside a block anew, in place of
            keeping them.

    Raises:
        ValueError: if there is none, or one is not like the first, or they hold other variables, as
            running statistics.

    Example:
        >>> blocks = [nnx.Linear(3, 3, rngs=nnx.Rngs(i)) for i in range(4)]
        >>> x, chain = jnp.ones((2, 3)), Scanned(blocks)
        >>> chain.stacked.kernel.shape
        (4, 3, 3)
        >>> bool(jnp.allclose(chain(x), blocks[3](blocks[2](blocks[1](blocks[0](x)))), rtol=1e-5))
        True
    """

    def __init__(self, blocks: Sequence[nnx.Module], *, remat: bool = False):
        if not blocks:
            raise ValueError("blocks=[]: allowed are modules, from one")
        known = {id(block): _structure(block) for block in blocks}
        for i, block in enumerate(blocks):
            if known[id(block)] != known[id(blocks[0])]:
                raise ValueError(
                    f"blocks[{i}] is not like blocks[0]: allowed in a scan are blocks of the same "
                    f"options and shapes"
                )
        if nnx.state(blocks[0], nnx.Not(nnx.Any(nnx.Param, nnx.RngState))):
            raise ValueError(
                "blocks hold variables besides parameters: allowed in a scan are blocks without, "
                "as running statistics are"
            )
        self.remat = remat
        self.stacked = nnx.clone(blocks[0])
        states = [nnx.state(block, nnx.Param) for block in blocks]
        nnx.update(self.stacked, jax.tree.map(lambda *xs: jnp.stack(xs), *states))

    def __call__(self, x: jax.Array) -> jax.Array:
        """All blocks."""
        return self.scan(lambda block, x, _: (block(x), None), x, None)[0]

    def scan(self, call: Callable[[Any, Any, Any], Any], x: Any, inputs: Any) -> tuple[Any, Any]:
        """Runs `x, output = call(block, x, input)` for each block, as `lax.scan` does.

        Returns:
            The last x, and the outputs. Like `inputs`, they have a leading axis of the blocks.
        """
        graphdef = nnx.graphdef(self.stacked)
        streams = nnx.to_pure_dict(nnx.state(self.stacked, nnx.RngState))
        params = nnx.to_pure_dict(nnx.state(self.stacked, nnx.Param))

        def one(x, block):
            i, params, given = block
            own = jax.tree.map(lambda s: jax.random.fold_in(s, i) if _is_key(s) else s, streams)
            return call(nnx.merge(graphdef, own, params), x, given)

        number = len(jax.tree.leaves(params)[0])
        step = jax.checkpoint(one, prevent_cse=False) if self.remat else one
        return lax.scan(step, x, (jnp.arange(number), params, inputs))


def rematerialized(block: nnx.Module, x: jax.Array) -> jax.Array:
    """`block(x)`, whose gradient computes the activations inside anew, in place of keeping them.

    Args:
        block: a module that holds parameters only.
        x: its input.
    """
    graphdef, state = nnx.graphdef(block), nnx.to_pure_dict(nnx.state(block))
    return jax.checkpoint(lambda state, x: nnx.merge(graphdef, state)(x))(state, x)


def paths(module: nnx.Module) -> tuple[str, ...]:
    """Where in a module there are blocks in a scan: beginnings of their parameters' paths."""
    return tuple(
        "".join(f"{name}/" for name in where)
        for where, each in nnx.iter_modules(module)
        if isinstance(each, Scanned)
    )


def layer_axis(stacks: tuple[str, ...], path: str) -> int | None:
    """The axis along which the leaf of a path, as "blocks/stacked/up/kernel", stacks layers.

    Args:
        stacks: what `paths` gives.
        path: of the leaf.
    """
    return 0 if path.startswith(stacks) else None


def _structure(block: nnx.Module) -> tuple[Any, Any]:
    """What blocks must share: all that is no array, and the arrays' shapes."""
    return nnx.graphdef(block), jax.tree.map(jnp.shape, nnx.state(block, nnx.Param))


def _is_key(x: jax.Array) -> bool:
    return jnp.issubdtype(x.dtype, jax.dtypes.prng_key)
