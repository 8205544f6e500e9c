"""Servers that know only their own logins, and users who keep cookies and a session field."""

import json

from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon

SERVERS = range(1, 10)


def ip(server: int) -> str:
    return f"10.0.0.{server}:80"


def host(server: int) -> str:
    return f"s{server}.test:80"


def run_servers(virtual: VirtualDaemon) -> None:
    for server in SERVERS:
        virtual.names[f"s{server}.test"] = [f"10.0.0.{server}"]
        page = Reply(body=b"%d" % server)
        login = Reply(body=page.body, fields=(f"Set-Cookie: sid={server}; Path=/", f"X-Session: {server}"))
        virtual.backend(ip(server)).reply = lambda asked, page=page, login=login: (
            login if "login" in asked.target else page
        )


def site(**pools: object) -> str:
    """A second pool serves /second."""
    first, *others = pools
    routes = [{"name": "second", "match": {"path_prefix": "/second"}, "pool": name} for name in others]
    routes.append({"name": "all", "pool": first})
    return f"log: {{access: off}}\npools: {json.dumps(pools)}\nroutes: {json.dumps(routes)}"


class User:
    def __init__(self, virtual: VirtualDaemon, target: str = "/login") -> None:
        self.cookies: dict[str, str] = {}
        self._session = ""
        self.home = self.visit(virtual, target)

    def visit(self, virtual: VirtualDaemon, target: str = "/") -> int:
        """Return the server that has answered."""
        cookies = "; ".join(map("=".join, self.cookies.items()))
        response = virtual.ask(target, f"Cookie: {cookies}", f"X-Session: {self._session}")
        assert response.status == 200
        self.cookies.update(line.partition(";")[0].partition("=")[::2] for line in response.all("set-cookie"))
        self._session = response.field("x-session") or self._session
        return int(response.body)


def log_in(virtual: VirtualDaemon, target: str = "/login") -> list[User]:
    """The users are sorted by server, so that round robin cannot find their homes by luck."""
    return sorted((User(virtual, target) for _ in range(6)), key=lambda user: user.home)


def logouts(virtual: VirtualDaemon, users: list[User], target: str = "/") -> int:
    return sum(user.visit(virtual, target) != user.home for user in users)


def serving(virtual: VirtualDaemon, requests: int = 12) -> set[int]:
    return {int(virtual.ask().body) for _ in range(requests)}
