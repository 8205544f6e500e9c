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
from tests.support.cluster.three_balancers import PATIENCE, Balancers, merged
from tests.support.etcd.etcd_users import ROOT, ROOT_PASSWORD, enable_users
from tests.support.network.certificates import Pair, authority, issued, tls_files

HOSTS = ("127.0.0.1", "localhost")


class Guarded(Balancers):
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
        super().__init__(folder, names)
        self._more = extra or {}
        self._known = {name: f"127.0.0.1:{port}" for name, port in peers(self.peers).items()}
        self.start_all()
        try:
            for name, daemon in self.daemons.items():
                self.until(partial(daemon.events, "node.joined", node=name))
                daemon.forget()
            written = self._more.get("admin", {}).get("token_file")
            token = self.daemons[names[0]].token or Path(written).read_text().strip()
            enable_users(self.urls[0], users or {}, self.tls(), admin_token=token)
        except BaseException:
            self.close()
            raise

    def url(self, name: str) -> str:
        return f"https://127.0.0.1:{self.clients[name]}"

    def configuration(self, name: str) -> dict[str, Any]:
        file = super().configuration(name)
        tls = {**tls_files(issued(*HOSTS)), "client_auth": "optional"}
        member = {"members": self._known, "bind": f"127.0.0.1:{self.peers[name]}", "tls": tls}
        return merged(merged(file, {"coordination": {"embedded": member}}), self._more)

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
