"""`python -m experiments.sweep` is `jaxdist sweep`; importing it gives that module."""

from experiments import forward

forward(__name__, "sweep")
