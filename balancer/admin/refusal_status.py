"""The heads and connections that listeners have refused in the last minute, for `balancer status`.

These are no problems, and raise no alert, because scanners cause some at every public address.
"""

import msgspec


class RefusalStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The refusals of one listener for one reason. `example` describes the newest one, or is ""."""

    listener: str
    reason: str
    count: int
    cause: str
    remedy: str
    example: str
