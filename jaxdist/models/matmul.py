"""The matmul of a dense layer on sequences, with a weight gradient that is fast on CPUs.

The weight gradient is x^T dy. XLA's CPU backend folds the transpose into the matmul, and then
cannot use its fastest library for it. An optimisation barrier keeps the two apart.
"""

import math
from typing import Any

import jax
from jax import lax
from jax.custom_derivatives import SymbolicZero

from jaxdist.models.kernel import device
from jaxdist.trees import vary

ROWS = 256
"""The number of tokens from which the transposed copy is made."""


def dot_general(x: jax.Array, kernel: jax.Array, dimensions: Any, **options: Any) -> jax.Array:
    """`lax.dot_general`, for the attribute of that name of `nnx.Linear`."""
    is_plain = dimensions == (((2,), (0,)), ((), ())) and not any(options.values())
    is_large = (x.ndim, kernel.ndim) == (3, 2) and math.prod(x.shape[:2]) >= ROWS
    if not (is_plain and is_large and x.dtype == kernel.dtype and device().platform == "cpu"):
        return lax.dot_general(x, kernel, dimensions, **options)
    operands = x.reshape(-1, x.shape[2]), kernel
    return _matmul(*vary(operands, operands)).reshape(*x.shape[:2], -1)


@jax.custom_jvp
def _matmul(x: jax.Array, kernel: jax.Array) -> jax.Array:
    return x @ kernel


def _kernel_term(x: jax.Array, kernel_dot: jax.Array) -> jax.Array:
    """`x @ kernel_dot`, written so that its transpose copies the narrower of x and dy."""
    apart = lax.optimization_barrier
    if kernel_dot.shape[0] <= kernel_dot.shape[1]:
        return lax.dot_general(apart(x.T), kernel_dot, (((0,), (0,)), ((), ())))
    return apart(lax.dot_general(apart(kernel_dot.T), x, (((1,), (1,)), ((), ())))).T


def _matmul_jvp(primals: Any, tangents: Any) -> tuple[jax.Array, jax.Array]:
    (x, kernel), (x_dot, kernel_dot) = primals, tangents
    terms = []
    if not isinstance(x_dot, SymbolicZero):
        terms.append(x_dot @ kernel)
    if not isinstance(kernel_dot, SymbolicZero):
        terms.append(_kernel_term(x, kernel_dot))
    return _matmul(x, kernel), sum(terms[1:], terms[0])


_matmul.defjvp(_matmul_jvp, symbolic_zeros=True)
