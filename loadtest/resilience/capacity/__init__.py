"""The rows of `python -m loadtest faults` in which backends have a limited capacity."""
