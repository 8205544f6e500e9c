"""The supervisor's two HTTP servers: the admin API and the metrics port.

Their sockets are opened, inherited and closed together. Each server has its own limit of connections, so clients of the
metrics port cannot lock out an operator.
"""

import asyncio
import os
import stat
from functools import partial

from balancer.admin.api import AdminApi
from balancer.admin.metrics_port import MetricsPort
from balancer.admin.problems.kinds import PART_MISSING, Problem
from balancer.config.model import Config, Listener
from balancer.daemon.privileges.privileges import as_starter
from balancer.daemon.workers.listening_sockets import ListeningSocket, ListeningSockets
from balancer.transport.api.http_server import BACKLOG, HttpServer, Request, Response
from balancer.transport.api.public_server import PublicServer
from balancer.transport.api.tls_server import ServerTls

_ADMIN = "admin"
_OWNER = "owner"  # admin sockets that only their owner can open
_METRICS = "metrics"
_METRICS_BODY_MAX = 1024  # bytes; no path there reads a body, but a misdirected command should learn its mistake


def as_listeners(config: Config) -> Config:
    """Return a configuration with only these addresses, for `ListeningSockets`. The admin address is the first."""
    listeners = [Listener(name=_ADMIN, bind=config.admin.binds)]
    if config.metrics is not None:
        listeners.append(Listener(name=_METRICS, bind=config.metrics.bind))
    return Config(listeners=tuple(listeners), routes=(), pools=(), root_paths=config.root_paths)


def port_problems(config: Config, sockets: ListeningSockets) -> list[Problem]:
    """Return a problem if the start has left the metrics port out."""
    if config.metrics is None or _METRICS in dict(sockets.announced):
        return []
    addresses = ", ".join(bind.text for bind in config.metrics.bind)
    text = f"the metrics port is closed, because the start could not bind {addresses}"
    return [PART_MISSING.problem(text, remedy="Free the port or change `metrics.bind`, then run `balancer upgrade`.")]


def _is_private(path: str) -> bool:
    """The file decides, because an inherited socket may have another mode than the configuration says."""
    try:
        with as_starter():
            return bool(path) and not os.stat(path).st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    except OSError:
        return False


async def _answer_at_private_socket(api: AdminApi, request: Request) -> Response:
    """If root has started the daemon, the socket's file belongs to `user`, who must not get control by that."""
    _, _, starter = os.getresuid()
    return await (api.answer_owner(request) if request.client.uid in (0, starter) else api(request))


class AdminServers:
    def __init__(self, api: AdminApi, tls: ServerTls | None = None) -> None:
        self._tls = tls
        self._servers = {
            _ADMIN: HttpServer(api),
            _OWNER: HttpServer(partial(_answer_at_private_socket, api)),
            _METRICS: PublicServer(MetricsPort(api.monitoring_paths), body_max=_METRICS_BODY_MAX),
        }

    async def start(self, listening: ListeningSocket) -> None:
        is_private = listening.listener == _ADMIN and _is_private(listening.bind.path)
        tls = self._tls if listening.listener == _ADMIN and not listening.bind.path else None
        await self._servers[_OWNER if is_private else listening.listener].start(listening.sock, tls)
        if listening.listener == _ADMIN and listening.bind.path:
            with as_starter():  # SO_PEERCRED names the last caller, and commands send no token to the daemon's `user`
                listening.sock.listen(BACKLOG)

    def stop_accepting(self) -> None:
        for server in self._servers.values():
            server.stop_accepting()

    def end_soon(self) -> None:
        for server in self._servers.values():
            server.end_soon()

    async def close(self) -> None:
        await asyncio.gather(*(server.close() for server in self._servers.values()))
