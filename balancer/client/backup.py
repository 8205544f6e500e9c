"""Backups of the embedded cluster. An etcd makes its own backups, with `etcdctl snapshot save`."""

import asyncio
from collections.abc import AsyncGenerator

from balancer.client.calls import Calls
from balancer.client.errors import NotReachedError, RefusedError, UnsupportedError
from balancer.cluster.store.errors import Code
from balancer.transport.api.http_client import ExchangeError

_PATH = "/v3/balancer/snapshot"
_SILENCE_MAX = 30.0
"""Seconds to wait for the next part of a backup.

If the part takes longer, the member is probably suspended or cut off.
"""


class Backups:
    """The calls of a client for backups."""

    _calls: Calls

    async def backup(self) -> AsyncGenerator[bytes]:
        """Yield the bytes of a backup. The backup contains every change that the cluster confirmed before the call.

        The backup is complete only if the iteration ends without an error. Raises NotReachedError, RefusedError and
        UnsupportedError.
        """
        try:
            async with self._calls.endpoints.stream(_PATH, b"{}") as (server, lines):
                while True:
                    try:
                        async with asyncio.timeout(_SILENCE_MAX):
                            piece = await lines.piece()
                    except TimeoutError:
                        raise NotReachedError(f"{server.url} stopped sending the backup") from None
                    except ExchangeError as error:
                        raise NotReachedError(f"the backup from {server.url} is incomplete: {error}") from None
                    if not piece:
                        return
                    yield piece
        except RefusedError as error:
            if error.code is not Code.UNIMPLEMENTED:
                raise
            raise UnsupportedError("this server sends no backups. An etcd has `etcdctl snapshot save`") from None
