"""Asks a daemon that has taken over whether its cluster member has started.

The replaced daemon asks for its answer to the upgrade, and `balancer upgrade` asks for its notes.
"""

import asyncio
from contextlib import closing
from typing import Final

import msgspec

from balancer.client.http import Server
from balancer.clock import monotonic
from balancer.transport.api.http_client import HttpClientError

PATH: Final = "/api/v1/upgrade/member"
STOP_PATH: Final = f"{PATH}/stop"
STARTS_WITHIN: Final = 90.0  # seconds to load a full store on a busy machine
ANSWERS_WITHIN: Final = 40.0  # the successor waits at most 30 s for the admin address
LOOK_EVERY: Final = 0.1
# A state counts after this many seconds. Most first starts end sooner.
_PATIENCE: Final = {"starting": STARTS_WITHIN, "waiting": 1.5, "unknown": 3.0}


class MemberState(msgspec.Struct, frozen=True):
    """`state` is none, starting, waiting (to found or join a cluster), serving, down, or unknown (no answer)."""

    state: str
    reason: str = ""

    def failure(self, version: str) -> str:
        """Return the error of an upgrade that ends with this state, or ""."""
        if self.state not in ("down", "starting"):
            return ""
        reason = self.reason or f"none has started within {STARTS_WITHIN:g} s"
        return (
            f"version {version} serves traffic now, but its cluster member is down: {reason}\n"
            "see `member.failed` in the log, and upgrade no other member until `balancer cluster status` succeeds"
        )


class Patience:
    """Decides when a state has lasted long enough to be the result."""

    def __init__(self) -> None:
        self._since: dict[str, float] = {}

    def ends_with(self, found: MemberState) -> bool:
        now = monotonic()
        return now >= self._since.setdefault(found.state, now) + _PATIENCE.get(found.state, 0.0)


async def final_state(url: str, token: str | None) -> MemberState:
    """Wait for the member of the daemon with the admin address `url`."""
    headers = (("authorization", f"Bearer {token}"),) if token else ()
    patience = Patience()
    while True:
        try:
            with closing(Server(url)) as server:
                answer = await server.exchange(PATH, b"", timeout=ANSWERS_WITHIN, method="GET", headers=headers)
            if answer.status != 200:
                found = MemberState("unknown", f"{url} answers with the status {answer.status}")
            else:
                found = msgspec.json.decode(answer.body, type=MemberState)
        except (HttpClientError, msgspec.DecodeError) as error:
            found = MemberState("unknown", str(error))
        if patience.ends_with(found):
            return found
        await asyncio.sleep(LOOK_EVERY)
