"""`python -m experiments.export` is `jaxdist export`; importing it gives that module."""

from experiments import forward

forward(__name__, "export")
