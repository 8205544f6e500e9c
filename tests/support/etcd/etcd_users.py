"""Users of an etcd for tests: each may read and write the keys below some prefixes, or everything."""

import asyncio
from base64 import b64encode
from collections.abc import Mapping
from typing import Any

import msgspec

from balancer.client.http import Server
from balancer.client.kv import prefix_range
from balancer.client.tls import Tls
from tests.support.cluster.admin_token import ADMIN_TOKEN
from tests.support.etcd.etcd_http import Answer, EtcdHttp

ROOT = "root"
ROOT_PASSWORD = "secret-of-root"


def enable_users(
    url: str, users: Mapping[str, tuple[str, str]], tls: Tls | None = None, *, admin_token: str = ADMIN_TOKEN
) -> None:
    """From now on every call needs a user: `users` has (password, prefix) by name, and root may do everything."""
    asyncio.run(_enable(url, users, tls, admin_token))


async def _enable(url: str, users: Mapping[str, tuple[str, str]], tls: Tls | None, admin_token: str) -> None:
    server = Server(url, tls)

    async def ask(path: str, **body: Any) -> None:
        answer = await server.exchange(f"/v3/auth/{path}", msgspec.json.encode(body), timeout=10, headers=headers)
        assert answer.status == 200, answer.body

    try:
        # An etcd refuses this log-in, and needs none.
        login = msgspec.json.encode({"name": ROOT, "password": admin_token})
        answer = await server.exchange("/v3/auth/authenticate", login, timeout=10)
        headers = authorization(msgspec.json.decode(answer.body).get("token", ""))
        for user, (password, prefix) in {ROOT: (ROOT_PASSWORD, ""), **users}.items():
            await ask("user/add", name=user, password=password)
            await ask("role/add", name=user)
            if user != ROOT:
                key, end = (b64encode(text).decode() for text in prefix_range(prefix))
                await ask("role/grant", name=user, perm={"permType": "READWRITE", "key": key, "range_end": end})
            await ask("user/grant", user=user, role=user)
        await ask("enable")
    finally:
        server.close()


KEEPER = "keeper"
KEEPER_PASSWORD = "secret-of-keeper"
NO_TOKEN = "none.0"
"""What is sent in place of the token of a refused log-in. It is no token of any server."""

_NEEDS_TOKEN = ("etcdserver: user name is empty", "etcdserver: invalid auth token")


def authorization(token: str) -> tuple[tuple[str, str], ...]:
    """The field of a request with this token."""
    return (("Authorization", token),) if token else ()


class Keeper:
    """The test's own user at a server whose users come and go. It has the role root, and logs in where it must."""

    def __init__(self, http: EtcdHttp) -> None:
        self._http = http
        self._token = ""

    async def call(self, path: str, body: Any = None) -> Answer:
        """A request of the test itself, whether the server has users or not."""
        answer = await self._http.call(path, body, fields=authorization(self._token))
        if answer.status == 200 or (answer.json or {}).get("message") not in _NEEDS_TOKEN:
            return answer
        known = await self._http.call("/v3/auth/authenticate", {"name": KEEPER, "password": KEEPER_PASSWORD})
        self._token = (known.json or {}).get("token", "")
        return await self._http.call(path, body, fields=authorization(self._token))

    async def arrive(self) -> int:
        """Become a user. Returns the revision of the users."""
        await self._done("user/add", name=KEEPER, password=KEEPER_PASSWORD)
        await self._done("user/grant", user=KEEPER, role=ROOT)
        return int((await self._done("status"))["authRevision"])

    async def leave(self) -> None:
        """Remove all users and roles, as they were before the test."""
        await self._done("disable")
        for user in (await self._done("user/list")).get("users", []):
            await self._done("user/delete", name=user)
        for role in (await self._done("role/list")).get("roles", []):
            await self._done("role/delete", role=role)

    async def _done(self, path: str, **body: Any) -> Any:
        answer = await self.call(f"/v3/auth/{path}", body)
        assert answer.status == 200, (path, answer.body)
        return answer.json
