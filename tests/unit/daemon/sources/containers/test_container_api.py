"""The requests to the API of containers, also through proxies that refuse some of them."""

import asyncio
import re

import pytest

from balancer.daemon.sources.containers.container_api import ApiError, ContainerApi


async def ask(allowed: str) -> list[str]:
    """List the containers through a proxy that allows only paths like `allowed`. Returns the paths of all requests."""
    paths: list[str] = []

    async def proxy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        path = (await reader.readuntil(b"\r\n\r\n")).split(b" ")[1].partition(b"?")[0]
        paths.append(path.decode())
        status, body = b"200 OK", b"[]"
        version = re.match(rb"/v1\.([0-9]+)/", path)
        if re.fullmatch(allowed, paths[-1]) is None:
            status, body = b"403 Forbidden", b"Forbidden"
        elif path.endswith(b"/version"):
            body = b'{"ApiVersion":"1.43"}'
        elif version is not None and int(version[1]) > 43:
            text = b"client version 1.%b is too new. Maximum supported API version is 1.43" % version[1]
            status, body = b"400 Bad Request", b'{"message":"%b"}' % text
        writer.write(b"HTTP/1.1 %b\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%b" % (status, len(body), body))
        await writer.drain()
        writer.close()

    async with await asyncio.start_server(proxy, "127.0.0.1", 0) as server:
        api = ContainerApi(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        try:
            assert await asyncio.wait_for(api.list(every=False), 10) == []
        finally:
            api.close()
    return paths


@pytest.mark.parametrize(
    ("allowed", "path"),
    [
        (".*", "/v1.43/containers/json"),
        (r"/v1\..{1,2}/(version|containers/.*|events.*)", "/v1.43/containers/json"),  # common settings for Traefik
        (r"(/version|/containers/.*|/events)", "/containers/json"),
        (r"/containers/.*", "/containers/json"),
    ],
)
def test_api_paths_have_a_form_that_the_socket_proxy_allows(allowed: str, path: str) -> None:
    assert asyncio.run(ask(allowed))[-1] == path


def test_a_refusal_names_the_paths_that_a_socket_proxy_must_allow() -> None:
    with pytest.raises(ApiError, match=r"answers 403 to GET /containers/json; .* must allow /containers, /events"):
        asyncio.run(ask("/nothing"))
