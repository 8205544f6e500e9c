"""Which errors of `connect` are this machine's own, and so never count against a backend."""

import errno

import pytest

from balancer.transport.sockets.socket_state import is_local_failure


@pytest.mark.parametrize(
    ("number", "host", "is_local"),
    [
        (errno.EMFILE, "10.0.0.1", True),
        (errno.EADDRNOTAVAIL, "10.0.0.1", True),
        (errno.EADDRNOTAVAIL, "2001:db8::1", False),
        (errno.EPERM, "10.0.0.1", True),
        (errno.EACCES, "2001:db8::1", True),
        (errno.EACCES, "", False),
        (errno.ECONNREFUSED, "10.0.0.1", False),
        (errno.EHOSTUNREACH, "10.0.0.1", False),
    ],
)
def test_errors_of_this_machine(number: int, host: str, is_local: bool) -> None:
    assert is_local_failure(OSError(number, "failed"), host) == is_local
