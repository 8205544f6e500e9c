"""Clients of HTTP/2 that never stop, as `SteadyLoad` has them for HTTP/1.1. They are httpx."""

import asyncio
from typing import Any

import httpx

from tests.support.clients.steady_load import SteadyLoad

_PATIENCE = 60.0
_PAUSE = 0.02  # after a failure
_KINDS: tuple[tuple[type[Exception], str], ...] = (
    (httpx.ConnectError, "refused"),
    (httpx.TimeoutException, "late"),
    (httpx.RemoteProtocolError, "cut"),
    (httpx.TransportError, "reset"),
)


class Http2Load(SteadyLoad):
    """As `SteadyLoad`. Each client has one connection, and `together` requests at the same time on it.

    With `tls` they agree on HTTP/2 in the handshake, otherwise by prior knowledge. `connected` counts connections.
    """

    def __init__(self, address: tuple[str, int], *, together: int = 1, tls: bool = False, **more: Any) -> None:
        super().__init__(address, **more)
        self._together = together
        self._url = f"{'https' if tls else 'http'}://{address[0]}:{address[1]}{self._target}"

    async def _keep_going(self) -> None:
        async with httpx.AsyncClient(http1=False, http2=True, verify=False, timeout=_PATIENCE, trust_env=False) as one:
            while not self._stopping.is_set():
                await asyncio.gather(*(self._ask(one) for _ in range(self._together)))
                await asyncio.sleep(self._pause)

    async def _ask(self, client: httpx.AsyncClient) -> None:
        try:
            method = "GET" if self._sent is None else "POST"
            answer = await client.request(method, self._url, content=self._sent, extensions={"trace": self._trace})
        except httpx.TransportError as error:
            self._failed(next(kind for of, kind in _KINDS if isinstance(error, of)), 0, error)
            await asyncio.sleep(_PAUSE)
            return
        if answer.status_code != 200 or (self._body is not None and answer.content != self._body):
            self._failed("wrong", 0, answer)
        else:
            self.answered += 1

    async def _trace(self, event: str, _: dict[str, Any]) -> None:
        self.connected += event == "connection.connect_tcp.complete"
