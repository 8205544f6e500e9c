"""Real balancers whose cluster has TLS and users: `with Guarded(tmp_path) as cluster: ...`."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from balancer.client import Coordination
from balancer.client.http import Server
from balancer.client.tls import Tls
from tests.support.cluster.three_balancers import Daemons, configuration, merged
from tests.support.daemons.daemon import READY_SECONDS, Daemon, wait_until
from tests.support.etcd.etcd_users import ROOT, ROOT_PASSWORD, enable_users
from tests.support.network.certificates import Pair, authority, issued, tls_files
from tests.support.network.ports import free_ports

PATIENCE = 60.0
HOSTS = ("127.0.0.1", "localhost")


class Guarded(Daemons):
    """Balancers with a member each. The user root has its usual password, and clients need no certificate.

    `users` has (password, prefix) by name. `extra`: what each configuration has beside the rest. `peers`: the addresses
    at which the members reach each other, if these are not the addresses that they listen on.
    """

    def __init__(
        self,
        folder: Path,
        names: Sequence[str] = ("n1",),
        *,
        extra: Mapping[str, Any] | None = None,
        users: Mapping[str, tuple[str, str]] | None = None,
        peers: Callable[[Mapping[str, int]], Mapping[str, int]] = lambda ports: ports,
    ) -> None:
        ports = free_ports(2 * len(names))
        self.folder = folder
        self.peers = dict(zip(names, ports[: len(names)], strict=True))
        self.clients = dict(zip(names, ports[len(names) :], strict=True))
        self._known = dict(peers(self.peers))
        self._extra = extra or {}
        self.daemons: dict[str, Daemon] = {}
        try:
            for name in names:
                (folder / name).mkdir()
                self.daemons[name] = Daemon(self.configuration(name), folder / name, ready_within=0)
            for name, daemon in self.daemons.items():
                assert wait_until(daemon.is_ready, READY_SECONDS), daemon.stderr
                assert wait_until(partial(self._has_joined, name), PATIENCE), daemon.stderr
                daemon.forget()
            written = self._extra.get("admin", {}).get("token_file")
            token = self.daemons[names[0]].token or Path(written).read_text().strip()
            enable_users(self.urls[0], users or {}, self.tls(), admin_token=token)
        except BaseException:
            self.close()
            raise

    def _has_joined(self, name: str) -> bool:
        return name in [event["node"] for event in self.daemons[name].events("node.joined")]

    @property
    def urls(self) -> list[str]:
        """The addresses for clients."""
        return [f"https://127.0.0.1:{port}" for port in self.clients.values()]

    def configuration(self, name: str) -> dict[str, Any]:
        """The configuration of one balancer."""
        base = configuration(name, self._known, self.clients[name], self.folder / name / "data")
        tls = {**tls_files(issued(*HOSTS)), "client_auth": "optional"}
        member = {"bind": f"127.0.0.1:{self.peers[name]}", "tls": tls}
        return merged(merged(base, {"coordination": {"embedded": member}}), self._extra)

    @staticmethod
    def tls(pair: Pair | None = None) -> Tls:
        """The settings of a client, perhaps with a certificate."""
        return Tls(ca=str(authority().cert_path)) if pair is None else Tls(**tls_files(pair))

    def client(self, *, user: str = ROOT, password: str = ROOT_PASSWORD, **more: Any) -> Coordination:
        """Return a client. Create it inside an event loop."""
        settings: dict[str, Any] = {"tls": self.tls(), "timeout": PATIENCE} | more
        return Coordination(self.urls, user=user, password=password, **settings)

    def run[T](self, scenario: Callable[[Coordination], Awaitable[T]], **client: Any) -> T:
        """Run a scenario with a client."""

        async def running() -> T:
            async with asyncio.timeout(PATIENCE), self.client(**client) as made:
                return await scenario(made)

        return asyncio.run(running())

    def ask(self, path: str, body: Mapping[str, Any], *, token: str = "", tls: Tls | None = None) -> dict[str, Any]:
        """Send one request to the first member, and return the first object of the answer, or the error."""
        return self.ask_all({path: body}, token=token, tls=tls)[path]

    def ask_all(
        self, requests: Mapping[str, Mapping[str, Any]], *, token: str = "", tls: Tls | None = None
    ) -> dict[str, dict[str, Any]]:
        """Send several requests. They are given by path, and so are the answers."""

        async def asking() -> dict[str, dict[str, Any]]:
            server, found = Server(self.urls[0], tls or self.tls()), {}
            headers = (("authorization", token),) if token else ()
            try:
                for path, body in requests.items():
                    request = msgspec.json.encode(body)
                    async with server.stream(path, request, timeout=PATIENCE, headers=headers) as (_, lines):
                        found[path] = msgspec.json.decode(await lines.next() or b"{}")
            finally:
                server.close()
            return found

        return asyncio.run(asking())

    def token(self, user: str = ROOT, password: str = ROOT_PASSWORD) -> str:
        """Log in and return the token."""
        return str(self.ask("/v3/auth/authenticate", {"name": user, "password": password})["token"])

    def events(self, name: str) -> list[dict[str, Any]]:
        """The events of one name that the balancers and their members have logged so far."""
        return [event for daemon in self.daemons.values() for event in daemon.events(name)]
