"""The script of a function's process. It runs the package `program` beside it under a name of its own, because the
Python of an application may have no balancer, or another version.
"""

import importlib
import os
import sys
from types import ModuleType

if __name__ == "__main__":
    package = sys.modules["_balancer_function"] = ModuleType("_balancer_function")
    package.__path__ = [os.path.join(os.path.dirname(__file__), "program")]
    importlib.import_module("_balancer_function.main").main()
