"""Stored measurements, and the page `experiments/RESULTS.md` that is generated from them."""
