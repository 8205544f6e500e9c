"""Compares two programs at sites with random routes. `versions` has fixed routes, and varies framing and faults."""
