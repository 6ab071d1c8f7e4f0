"""`python -m experiments.distill` is `jaxdist distill`; importing it gives that module."""

from experiments import forward

forward(__name__, "distill")
