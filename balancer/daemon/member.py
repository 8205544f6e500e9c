"""Entry point of a cluster member's process: `python -m balancer.daemon.member ORDERS`.

The name of this module must not change: when a new version is installed, the running supervisor of the old version
still starts its children by this name.
"""

from balancer.python_process import permanent_imports
from balancer.telemetry import standard_streams

if __name__ == "__main__":
    standard_streams.install()  # before the imports, which can warn or fail
    with permanent_imports():
        from balancer.daemon.member_process.member_main import main

    main()
