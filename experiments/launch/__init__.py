"""`python -m experiments.launch` is `jaxdist launch`; the links here lead to its templates."""
