"""`python -m experiments.clients` is `jaxdist clients`; importing it gives that module."""

from experiments import forward

forward(__name__, "clients")
