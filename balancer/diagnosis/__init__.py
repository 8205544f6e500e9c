"""Predicts what the daemon does, with its own decision code: `explaining` for a request, `simulation` for a load."""
