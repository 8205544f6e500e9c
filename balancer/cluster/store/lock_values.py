"""The value of a key in the queue of a lock: the host and the process that wrote it, and how many holders it accepts.

Any other value, such as that of etcdctl, accepts one holder.
"""

import math

import msgspec

SHARED = math.inf
"""The limit of a reader, which accepts any number of holders."""


class Identity(msgspec.Struct, omit_defaults=True):
    host: str
    pid: int
    shared: bool = False
    limit: int = 1


_decoder = msgspec.json.Decoder(Identity)


def identity_in(value: bytes) -> Identity:
    try:
        return _decoder.decode(value)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return Identity("", 0)


def limit_of(value: bytes) -> float:
    """Return the number of holders that the owner of a key accepts, including itself."""
    identity = identity_in(value)
    return SHARED if identity.shared else max(identity.limit, 1)
