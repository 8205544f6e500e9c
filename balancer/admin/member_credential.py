"""The answer by which a local command gets the credential for the balancer's own member. It needs full access."""

from typing import Final

import msgspec

PATH: Final = "/api/v1/cluster/credential"


class MemberCredential(msgspec.Struct, frozen=True):
    """`host` and `port` are the client address that the daemon holds now. The port is 0 while it holds none."""

    token: str
    host: str = ""
    port: int = 0
