"""What the studies share: command lines, in-memory training, tuning grids and tables."""
