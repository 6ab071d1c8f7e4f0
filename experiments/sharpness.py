"""`python -m experiments.sharpness` is `jaxdist sharpness`; importing it gives that module."""

from experiments import forward

forward(__name__, "sharpness")
