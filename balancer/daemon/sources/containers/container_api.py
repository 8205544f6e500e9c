"""The API of Docker and Podman: lists of containers, one container, and events. No request changes anything."""

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final
from urllib.parse import quote

import msgspec

from balancer.client.http import Lines, Server
from balancer.config.labels.container import Container
from balancer.daemon.sources.containers.api_answers import Event, Inspected, Listed, Version
from balancer.transport.api.http_client import HttpClientError, Response

_TIMEOUT: Final = 10.0  # the maximum number of seconds for one answer; a busy Docker daemon may need a few seconds
# A container can use the network of a second container, which may use the network of a third one, and so on. We follow
# at most this many such steps to find the container that owns the network.
_OWNERS_MAX: Final = 4
_WITH_LABEL: Final = quote(json.dumps({"label": ["traefik.enable"]}))
_OF_INTEREST: Final = quote(json.dumps({"type": ["container", "network"]}))

# Some proxies for the socket do not allow /version. We then try this version of the API, which Docker supports since
# release 25. If the server does not support it, the server's answer names another version.
_USUAL_VERSION: Final = "1.44"
_other_version = re.compile(rb"supported API version is ([0-9]+\.[0-9]+)")


class ApiError(HttpClientError):
    pass


class ContainerApi:
    """A client for the API at `address`. Every method raises HttpClientError if the API does not answer as expected."""

    def __init__(self, address: str) -> None:
        self._server = Server(address)
        self._prefix: str | None = None  # the prefix of all paths, such as /v1.44; None until `_choose_prefix` has run

    async def list(self, *, every: bool) -> list[Listed]:
        """Return the containers, including stopped ones.

        If `every` is false, return only containers with the label traefik.enable.
        """
        filters = "" if every else f"&filters={_WITH_LABEL}"
        found = await self._get(f"/containers/json?all=1{filters}", list[Listed])
        return found or []

    async def container(self, name: str) -> Container | None:
        """Return one container, or None if it does not exist."""
        found = await self._inspected(name)
        if found is None:
            return None
        owner, steps = found, 0
        while owner.network_owner and steps < _OWNERS_MAX:
            following = await self._inspected(owner.network_owner)
            if following is None:
                break
            owner, steps = following, steps + 1
        return found.container(None if owner is found else owner)

    async def _inspected(self, name: str) -> Inspected | None:
        return await self._get(f"/containers/{quote(name, safe='')}/json", Inspected)

    async def reports_stops(self) -> bool:
        """Whether the API sends an event before a container stops. Podman sends an event only after the stop."""
        answer = await self._ask(f"{await self._paths()}/version")
        return b"podman" not in answer.body.lower()

    @asynccontextmanager
    async def events(self) -> AsyncIterator[Events]:
        """Receive all events that happen from now on."""
        self._prefix = None  # the API can have another version after its restart
        path = f"{await self._paths()}/events?filters={_OF_INTEREST}"
        async with self._server.stream(path, b"", method="GET", timeout=_TIMEOUT) as (status, lines):
            if status != 200:
                raise ApiError(f"the API answers {status} to GET /events{_advice(status)}")
            yield Events(lines)

    def close(self) -> None:
        self._server.close()

    async def _ask(self, path: str) -> Response:
        return await self._server.exchange(path, b"", method="GET", timeout=_TIMEOUT)

    async def _paths(self) -> str:
        """Return the prefix of all paths."""
        if self._prefix is None:
            self._prefix = await self._choose_prefix()
        return self._prefix

    async def _choose_prefix(self) -> str:
        """Return the prefix with the version of the API, such as /v1.44. Docker's own clients send such a prefix, and
        some proxies for the socket require it. Return "" if a proxy allows only paths without a version.
        """
        version = _USUAL_VERSION
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            told = msgspec.json.decode((await self._ask("/version")).body, type=Version).api
            version = told if re.fullmatch(r"[0-9]+\.[0-9]+", told, re.ASCII) else version
        answer = await self._ask(f"/v{version}/containers/json?limit=1")
        other = _other_version.search(answer.body) if answer.status == 400 else None
        if other is not None:
            return f"/v{other[1].decode('ascii')}"
        return f"/v{version}" if answer.status == 200 else ""

    async def _get[T](self, path: str, kind: type[T]) -> T | None:
        """Return the answer to a GET request for `path`, or None if the status is 404."""
        answer = await self._ask(await self._paths() + path)
        if answer.status == 404:
            return None
        if answer.status != 200:
            raise ApiError(f"the API answers {answer.status} to GET {path.partition('?')[0]}{_advice(answer.status)}")
        try:
            return msgspec.json.decode(answer.body, type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise ApiError(
                f"the answer to GET {path.partition('?')[0]} is not that of a container API: {error}"
            ) from None


def _advice(status: int) -> str:
    """Return advice for a refused request. The settings of a proxy in front of the API may forbid the request."""
    return "; a proxy for the socket must allow /containers, /events and /version" if status in (401, 403) else ""


class Events:
    def __init__(self, lines: Lines) -> None:
        self._lines = lines

    async def next(self) -> Event:
        """Return the next event. Raises HttpClientError, even if the API ends the stream in the normal way."""
        line = await self._lines.next()
        if line is None:
            raise ApiError("the API has ended the stream of events")
        try:
            return msgspec.json.decode(line, type=Event)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise ApiError(f"an event cannot be read: {error}") from None
