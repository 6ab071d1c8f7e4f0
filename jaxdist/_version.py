"""The version, on its own so that building needs no imports."""

__version__ = "0.3.0"
