"""`python -m experiments.coordinator` is `jaxdist coordinator`; importing it gives that module."""

from experiments import forward

forward(__name__, "coordinator")
