"""TLS at the admin address, with certificates from the cluster token. The same port also serves plain HTTP."""

import asyncio
import ssl
from typing import Final

from balancer.clock import monotonic
from balancer.config.model import Config
from balancer.config.schema.addresses import backend_address
from balancer.daemon.part import Part, Stage, task
from balancer.fleet.token_watch import TokenWatch
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.transport.api.tls_server import ServerTls
from balancer.transport.tls.machine_names import names_of_machine
from balancer.transport.tls.token_tls import TokenTls

log = get_logger()

_LINES_PER_MINUTE: Final = 20


class AdminTls(Part):
    """`names` are those in the certificate."""

    def __init__(self, config: Config, token: TokenWatch) -> None:
        self.names = names_of_machine(_known_names(config))
        self._token = token
        self._tls: TokenTls | None = None  # until the token's file is usable
        self._has_token = asyncio.Event()
        self._limit = LineLimit(_LINES_PER_MINUTE)
        self.settings = ServerTls(self._context, required=False, refused=self._log_refused, opened=self._admit)
        token.listeners.append(self._use_token)
        self._use_token()

    @task(Stage.ALWAYS, "admin certificate")
    async def follow(self) -> None:
        await self._has_token.wait()
        assert self._tls is not None, "the event follows the token"
        await self._tls.follow()

    def _use_token(self) -> None:
        if self._token.in_file is None:
            return
        keys = self._token.in_file.ca_keys
        if self._tls is None:
            self._tls = TokenTls(keys, self.names, client_auth="optional")
            self._has_token.set()
        else:
            self._tls.use(keys)

    def _context(self) -> ssl.SSLContext:
        if self._tls is None:
            raise ConnectionRefusedError("the cluster token is not usable")
        return self._tls.for_clients()

    def _admit(self, transport: asyncio.Transport) -> None:
        if self._tls is not None:
            self._tls.admit(transport)

    def _log_refused(self, client: str, reason: str) -> None:
        unlogged = self._limit.admit((client, reason), monotonic())
        if unlogged is not None:
            log.warning(events.ADMIN_CLIENT_REFUSED, client=client, reason=reason, unlogged=unlogged)


def _known_names(config: Config) -> list[str]:
    names = [*config.admin.hosts, *(bind.host for bind in config.admin.binds if not bind.path)]
    cluster = None if config.coordination is None else config.coordination.embedded
    if cluster is not None:
        names += [backend_address(cluster.members[cluster.name])[0], cluster.name]
    return names
