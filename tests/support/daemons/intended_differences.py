"""Where today's code may be worse than the baseline, or differ from it, and why.

"site SEED" is a site of `python -m loadtest harm`, and "script NAME" an operator's script. Any other difference fails
its check, and so does an entry that matches none.
"""

INTENDED: dict[str, str] = {}
