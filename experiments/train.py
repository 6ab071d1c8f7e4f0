"""`python -m experiments.train` is `jaxdist train`; importing it gives that module."""

from experiments import forward

forward(__name__, "train")
