"""Keeps pydantic from searching all installed packages for plugins while it builds the schema of the configuration.

The search reads the metadata of each package, and a plugin would see the secrets in the file.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager

_VARIABLE = "PYDANTIC_DISABLE_PLUGINS"


@contextmanager
def without_pydantic_plugins() -> Iterator[None]:
    """Only for the block, because the Python functions of routes inherit the environment."""
    before = os.environ.get(_VARIABLE)
    os.environ[_VARIABLE] = "__all__"
    try:
        yield
    finally:
        if before is None:
            del os.environ[_VARIABLE]
        else:
            os.environ[_VARIABLE] = before
