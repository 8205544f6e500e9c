"""Sites with logins in a virtual daemon. The route NAME serves http://NAME.test."""

import json
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlsplit

from balancer import clock
from tests.support.daemons.scripted import Message
from tests.support.logins.provider import ProviderScript
from tests.support.logins.visitor import Visitor
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import Call, VirtualDaemon

SHOP = "http://shop.test"
DISCOVERY = "/.well-known/openid-configuration"


class VirtualProvider(ProviderScript):
    """`moved` has the real paths of its documents. `guard` can answer a request of the daemon first."""

    def __init__(self, virtual: VirtualDaemon, address: str) -> None:
        super().__init__(f"http://{address}")
        self.clock = clock.wall
        self.moved: dict[str, str] = {}
        self.guard: Callable[[Message], Reply | None] = lambda _: None
        self.server = virtual.backend(address)
        self.server.reply = lambda head: self.guard(head) or self._reply(head)

    def _reply(self, head: Message) -> Reply:
        if head.target in self.moved:
            return Reply(404)
        target = next((usual for usual, real in self.moved.items() if real == head.target), head.target)
        body = next(each.buffer for each in self.server.connections if getattr(each, "asked", None) is head)
        answer = self.respond(Message(f"{head.method} {target} HTTP/1.1", head.fields, body, b""))
        return Reply(answer.status, answer.body)

    def respond(self, request: Message) -> Message:
        head, _, body = self.answer(request).partition(b"\r\n\r\n")
        line, *lines = head.decode().split("\r\n")
        return Message(line, [each.partition(": ")[::2] for each in lines], body, head)


class Sites:
    """`heads` has the sizes of all response heads."""

    def __init__(self, virtual: VirtualDaemon) -> None:
        self.virtual = virtual
        self.provider = VirtualProvider(virtual, "127.0.0.1:9000")
        self.app = virtual.backend("10.0.0.1:80")
        self.listener: dict[str, Any] = {
            "bind": "127.0.0.1:8080",
            "trusted_proxies": "198.51.100.0/24",
            "trusted_for": ["address", "scheme", "host"],
        }
        self.heads: list[int] = []
        self._apply: Callable[[str], None] = virtual.start

    def serve(self, **routes: Mapping[str, object]) -> None:
        """Start or reload."""
        listed = [
            {"name": name, "match": {"hosts": f"{name}.test"}, **({} if "files" in keys else {"pool": "app"}), **keys}
            for name, keys in routes.items()
        ]
        pools = {"app": {"backends": [self.app.address]}}
        sections = {"listeners": {"web": self.listener}, "routes": listed, "pools": pools}
        self._apply("\n".join(f"{key}: {json.dumps(value)}" for key, value in sections.items()))
        self._apply = self.virtual.reload

    def ask(self, url: str, *fields: str, method: str = "GET", body: bytes = b"") -> Message:
        host = urlsplit(url).netloc
        line = f"{method} {url.partition(host)[2] or '/'} HTTP/1.1"
        if url.startswith(self.provider.base):
            return self.provider.respond(Message(line, [], body, b""))
        answer = Call(self.virtual.connect(), "\r\n".join((line, f"Host: {host}", *fields, "", "")).encode()).wait()
        self.heads.append(len(answer.raw_head))
        return answer

    def visitor(self) -> Visitor:
        return Visitor(self.ask)

    def enters(self, url: str = SHOP) -> bool:
        """Log in with a new browser."""
        answer = self.visitor().open(url)
        assert answer.status in (200, 403), answer
        return answer.status == 200

    def logout_url(self) -> str:
        visitor = self.visitor()
        visitor.open(SHOP)
        return visitor.step(f"{SHOP}/oauth2/logout")

    def forwarded(self, name: str) -> str:
        return self.app.requests[-1].field(name)

    def problems(self) -> str:
        self.virtual.advance(1)
        return json.dumps(self.virtual.admin("/api/v1/status")["problems"])
