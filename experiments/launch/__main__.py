"""`python -m experiments.launch` is `jaxdist launch`; importing it gives that module."""

from experiments import forward

forward(__name__, "launch")
