"""Stops the `with` block of a lost lock. `interrupter` has the rules, and the other modules serve it."""
