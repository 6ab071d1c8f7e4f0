"""Every rule on the bundled digits."""
