"""With the same backend, an imported configuration gives the same responses as nginx with the original."""

import json
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.daemons.scripted import PATIENCE, Message, Origin, Talk, request
from tests.support.real_parts.beside_nginx import beside_nginx

SITE = """
upstream app {{ server 127.0.0.1:{origin}; }}
server {{
    listen 127.0.0.1:{port};
    add_header X-Frame-Options DENY always;
    proxy_set_header Host $host;
    proxy_set_header X-Real-IP $remote_addr;
    location = /live {{ return 200 "ok"; }}
    location /old/ {{ return 301 https://new.example$request_uri; }}
    location /api/ {{ proxy_pass http://app/v2/; }}
    location /api/raw/ {{ proxy_pass http://app; }}
    location ~ ^/users/[0-9]+$ {{ proxy_set_header X-Kind user; proxy_pass http://app; }}
    location /secret {{ deny all; }}
    location / {{ proxy_pass http://app; }}
}}
"""
TARGETS = (
    *("/", "/a/b?c=d", "/live", "/old/page?x=1", "/api/items?x=1", "/api/raw/items", "/users/17", "/users/x"),
    *("/secret", "/secret/file"),
)
RECEIVED = ("host", "x-real-ip", "x-kind")


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, int]]:
    """The ports of nginx and of our daemon, with the same site."""
    with (
        Origin() as origin,
        beside_nginx(
            tmp_path_factory.mktemp("import"), lambda port: SITE.format(origin=origin.port, port=port)
        ) as pair,
    ):
        yield pair


def _seen(answer: Message) -> dict[str, Any]:
    """What the client and the backend receive in one exchange."""
    seen: dict[str, Any] = {name: answer.field(name) for name in ("location", "x-frame-options")}
    if answer.field("x-connection"):
        told = json.loads(answer.body)
        fields = {name.lower(): value for name, value in told["fields"]}
        seen |= {"line": told["line"].rpartition(" ")[0], "fields": {name: fields.get(name) for name in RECEIVED}}
    elif answer.status == 200:
        seen["body"] = answer.body
    return {"status": answer.status, **seen}


@pytest.mark.parametrize("target", TARGETS)
def test_an_imported_configuration_gives_the_same_responses(pair: tuple[int, int], target: str) -> None:
    answers = []
    for port in pair:
        with Talk(socket.create_connection(("127.0.0.1", port), PATIENCE)) as client:
            client.send(request(target))
            answers.append(_seen(client.response()))
    assert answers[0] == answers[1]
