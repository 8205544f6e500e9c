"""The entry point of the command `balancer`.

It is outside the package, so that it runs before Python searches for `balancer`. Otherwise a user's `balancer.py` in
the current folder could replace the package.
"""

import os
import sys


def main() -> None:
    # Python looks first in the script's folder, and in the current one if PYTHONPATH has an empty or relative entry.
    named = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    try:
        by_chance = {os.path.abspath(folder) for folder in named if not os.path.isabs(folder)}
    except FileNotFoundError:  # the current folder has been deleted
        by_chance = set()
    by_chance.add("" if sys.flags.safe_path else sys.path[0])
    sys.path.sort(key=by_chance.__contains__)  # last now, and not gone: the root of a clone has the package itself

    from balancer.python_process import permanent_imports

    with permanent_imports():
        from balancer.cli.main import main as run_command
        from balancer.lazy_imports import exit_if_brief

    try:
        run_command()
    except SystemExit as end:
        if isinstance(end.code, int):
            exit_if_brief(end.code)
        raise
