"""`python -m experiments.preflight` is `jaxdist preflight`; importing it gives that module."""

from experiments import forward

forward(__name__, "preflight")
