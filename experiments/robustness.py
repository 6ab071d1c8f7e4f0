"""`python -m experiments.robustness` is `jaxdist robustness`; importing it gives that module."""

from experiments import forward

forward(__name__, "robustness")
