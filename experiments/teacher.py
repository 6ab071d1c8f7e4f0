"""`python -m experiments.teacher` is `jaxdist teacher`; importing it gives that module."""

from experiments import forward

forward(__name__, "teacher")
