"""Versions of etcd in which two clients can hold the same lock, because leases do not end as promised.

- Up to 3.4.30 and 3.5.12: a former leader continues to renew leases after it was replaced, for example because its disk
  hangs (etcd#15247).
- Up to 3.4.37, 3.5.22 and 3.6.4: a renewal can succeed although the lease has ended (etcd#20616).

In both cases a client believes that it still holds a lock, although another client has acquired the lock.
"""

import re
from typing import NamedTuple

import msgspec

_RIGHT = {(3, 4): 38, (3, 5): 23, (3, 6): 5}
"""For each minor version, the first patch version without these faults. Newer minor versions never had them."""


class Program(msgspec.Struct, frozen=True):
    """The answer to GET /version. `balancer` is set if the server is a member of an embedded cluster."""

    etcdserver: str = ""
    balancer: str = ""
    engine: str = "raft"  # an etcd names no engine
    trust: str = ""  # "token" if the member has a cluster token


class Outdated(NamedTuple):
    """A version of etcd in which two clients can hold the same lock. `right` is the version to update to."""

    version: str
    right: str


def outdated(program: Program) -> Outdated | None:
    """Return the faulty version and the version to update to. None means that there is no known fault."""
    found = re.match(r"(\d+)\.(\d+)\.(\d+)", program.etcdserver)
    if program.balancer or found is None:
        return None
    major, minor, patch = map(int, found.groups())
    line = max((major, minor), min(_RIGHT))
    if patch >= _RIGHT.get(line, 0) and line == (major, minor):
        return None
    return Outdated(program.etcdserver, f"{line[0]}.{line[1]}.{_RIGHT[line]}")
