"""The rows of `python -m loadtest faults` in which backends fail under a steady load."""
