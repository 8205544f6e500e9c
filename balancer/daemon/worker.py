"""Entry point of a worker process: `python -m balancer.daemon.worker ORDERS`.

The name of this module must not change: when a new version is installed, the running supervisor of the old version
still starts its children by this name.
"""

import contextlib
import sys

from balancer.python_process import permanent_imports
from balancer.telemetry import standard_streams

if __name__ == "__main__":
    standard_streams.install()  # before the imports, which can warn or fail
    with permanent_imports():
        from balancer.daemon.workers.worker_main import main

    with contextlib.suppress(BrokenPipeError):
        sys.exit(main(sys.argv[1:]))
