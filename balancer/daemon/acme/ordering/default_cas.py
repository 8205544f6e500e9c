"""Gives the system's CAs to the libraries `requests` and `botocore`, which would trust only a bundle of their own."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from balancer.transport.tls.memory_file import memory_file
from balancer.transport.tls.system_cas import system_ca_files

_VARIABLE: Final = "REQUESTS_CA_BUNDLE"  # both libraries read it


@contextmanager
def bundle() -> Iterator[str | None]:
    """Yield the path of one file with all CAs. None leaves the choice to the libraries: the operator has set one of
    their variables, or the system has no CAs.
    """
    pem = b"\n".join(system_ca_files().values())
    if not pem or os.environ.get(_VARIABLE) or os.environ.get("CURL_CA_BUNDLE"):
        yield None
        return
    with memory_file(pem) as path:
        yield path


@contextmanager
def in_environment() -> Iterator[None]:
    """For dns-lexicon, which has no setting for CAs. Start no program in the block: it could not open the path."""
    with bundle() as path:
        if path is None:
            yield
            return
        os.environ[_VARIABLE] = path
        try:
            yield
        finally:
            del os.environ[_VARIABLE]
