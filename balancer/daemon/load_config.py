"""Entry point of the process that reads the configuration: `python -m balancer.daemon.load_config PATH`.

The name of this module must not change: when a new version is installed, the running supervisor of the old version
still starts its children by this name.
"""

import sys

from balancer.python_process import permanent_imports

if __name__ == "__main__":
    with permanent_imports():
        from balancer.daemon.loading.loader_main import main

    main(sys.argv[1])
