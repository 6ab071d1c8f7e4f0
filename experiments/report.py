"""`python -m experiments.report` is `jaxdist report`; importing it gives that module."""

from experiments import forward

forward(__name__, "report")
