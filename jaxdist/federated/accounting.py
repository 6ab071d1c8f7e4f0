"""Privacy accounting for the Gaussian mechanism on cohorts sampled without replacement.

dp-accounting has the same bound, and the tests compare the two. It is not a dependency because it
pins attrs below version 24.
"""

import decimal
import functools
import itertools
import math

import numpy as np
from scipy import special

from jaxdist.checks import check_above, check_fraction, check_integer

ORDERS = np.concatenate([np.arange(11, 110) / 10, np.arange(11, 64), [128, 256, 512, 1024]])
"""The Renyi orders over which epsilon is minimised."""

_MOMENTS = 256  # higher orders use the general bound, which needs no central moments
_LEAST_SIGMA = 1e-3  # below this, sampling gains next to nothing and the moments overflow


def epsilon(rounds: int, *, clients: int, cohort: int, noise: float, delta: float) -> float:
    """An upper bound on the client-level epsilon of several rounds of `private`.

    Two data sets are neighbours if one client's data are replaced, which changes a round's sum by
    at most 2 clip. Each round samples its cohort uniformly, without replacement and independently
    of other rounds, and the cohort stays secret. Clients must keep no state between rounds; for
    algorithms whose clients do, pass `cohort=clients`, which claims no amplification by sampling.

    The result never decreases with more rounds or a larger cohort.

    Args:
        rounds: number of rounds; 0 gives an epsilon of 0.
        clients: number of clients, N.
        cohort: clients sampled per round, at most N.
        noise: the noise multiplier of `private`, above 0.
        delta: in (0, 1); choose it well below 1 / N.

    Raises:
        ValueError: if an argument is out of range.

    Example:
        >>> round(epsilon(1000, clients=1000, cohort=10, noise=2.0, delta=1e-5), 1)
        3.6

    Reference: Wang, Balle and Kasiviswanathan 2019 (arXiv 1808.00087), Theorem 27, and the
    conversion from Renyi divergence of Canonne, Kamath and Steinke 2020 (arXiv 2004.00010),
    Proposition 12; both read in dp-accounting 0.6. Capping the first at the divergence without
    sampling is ours.
    """
    check_integer("rounds", rounds, 0)
    check_integer("cohort", cohort, 1)
    check_integer("clients", clients, cohort)
    check_above("noise", noise)
    check_fraction("delta", delta, "(0, 1)")
    if rounds == 0:
        return 0.0
    divergence = rounds * _divergence(float(cohort / clients), float(noise) / 2)
    bounds = divergence + np.log1p(-1 / ORDERS) - np.log(delta * ORDERS) / (ORDERS - 1)
    return max(0.0, float(bounds.min()))


@functools.lru_cache(maxsize=16)
def _divergence(fraction: float, sigma: float) -> np.ndarray:
    """One round's Renyi divergence at each order, for noise of `sigma` times the sensitivity."""
    unsampled = ORDERS / (2 * sigma**2)
    if fraction == 1 or sigma < _LEAST_SIGMA:
        return unsampled
    whole = np.union1d(np.floor(ORDERS), np.ceil(ORDERS)).astype(int)
    cumulants = [0.0, *(_cumulant(order, fraction, sigma) for order in whole[1:])]
    sampled = np.interp(ORDERS, whole, cumulants) / (ORDERS - 1)  # chords bound a convex function
    return np.minimum(sampled, unsampled)  # the theorem is loose for large fractions


def _cumulant(order: int, fraction: float, sigma: float) -> float:
    """Bounds (order - 1) times the divergence by log(1 + sum_{j=2}^order C(order, j) q^j b_j).

    With the central moments B of the likelihood ratio, b_j is the smaller of
    2 exp(j (j - 1) / (2 sigma^2)) and 4 sqrt(B(2 floor(j / 2)) B(2 ceil(j / 2))).
    """
    j = np.arange(2, order + 1)
    log_b = math.log(2) + j * (j - 1) / (2 * sigma**2)
    known = j[: _MOMENTS - 1] if order <= _MOMENTS else j[:1]
    moments = _log_even_moments(sigma)
    by_moments = math.log(4) + (moments[known // 2] + moments[(known + 1) // 2]) / 2
    log_b[: len(known)] = np.minimum(log_b[: len(known)], by_moments)
    log_choose = -math.log(order + 1) - special.betaln(order - j + 1, j + 1)
    return float(np.logaddexp(0, special.logsumexp(log_choose + j * math.log(fraction) + log_b)))


@functools.lru_cache(maxsize=16)
def _log_even_moments(sigma: float) -> np.ndarray:
    """Returns log E[(L - 1)^k] for k = 0, 2, 4, ..., for the likelihood ratio L of two Gaussians.

    The moments are the forward differences of E[L^i] = exp(i (i - 1) / (2 sigma^2)). The k-th
    cancels about k log10(2 sigma) digits, so float64 does not suffice.
    """
    digits = 50 + math.ceil(_MOMENTS * math.log10(4 * max(sigma, 1)))
    brief = decimal.Context(prec=20, Emax=decimal.MAX_EMAX)
    with decimal.localcontext(decimal.Context(prec=digits, Emax=decimal.MAX_EMAX)):
        base = (1 / decimal.Decimal(sigma) ** 2).exp()
        row = [base ** (i * (i - 1) // 2) for i in range(_MOMENTS + 1)]
        logs = []
        for k in range(_MOMENTS + 1):
            if k % 2 == 0:
                logs.append(float(brief.plus(row[0]).ln(brief)))
            row = [after - before for before, after in itertools.pairwise(row)]
    return np.array(logs)
