"""Fixtures that several tests of the data path use."""

import socket
from collections.abc import Iterator

import pytest

from tests.support.daemons.scripted import Origin
from tests.support.origins.echo_origin import running_origins


@pytest.fixture(scope="module")
def refusing() -> Iterator[int]:
    """A port on which nothing listens. It is reserved, so that no other program gets it."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    with Origin() as made:
        yield made


@pytest.fixture(scope="module")
def origins() -> Iterator[list[int]]:
    with running_origins(2) as ports:
        yield ports
