"""A setting that protects nothing is left out with a note, and closes no route."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.samples.imported import imported

_FILE = """http:
  routers: {{api: {{rule: "Host(`a.example`)", service: s, middlewares: [first, second]}}}}
  services: {{s: {{loadBalancer: {{servers: [{{url: "http://app:1"}}]}}}}}}
  middlewares: {{first: {{{}}}, second: {{compress: {{}}}}}}
"""


@pytest.mark.parametrize(
    ("origins", "kept", "credentials", "note"),
    [
        ("'*'", ["*"], False, "credentials are left out"),
        ("'*', https://a.example", ["*"], False, "credentials are left out"),
        ("https://a.example, '*'", ["https://a.example"], True, "origin `*` is left out"),
        ("https://a.example, '*.a.example'", ["https://a.example"], True, "origin `*.a.example` is left out"),
        ("https://a.example, b.example, https://c.example/", ["https://a.example"], True, "`b.example` is left out"),
    ],
)
def test_cors_keeps_what_browsers_accept(
    tmp_path: Path, origins: str, kept: list[str], credentials: bool, note: str
) -> None:
    middleware = f"headers: {{accessControlAllowOriginList: [{origins}], accessControlAllowCredentials: true}}"
    made = imported(_FILE.format(middleware), tmp_path, "dynamic.yml")
    cors: dict[str, Any] = made.route("api")["cors"]
    assert (made.order, cors["origins"], "credentials" in cors) == (["api"], kept, credentials)
    assert note in made.omissions


@pytest.mark.parametrize(
    ("middleware", "note"),
    [
        ("headers: {accessControlAllowOriginList: [a.example]}", "`a.example` is left out"),
        ("headers: {accessControlAllowOriginList: ['*'], accessControlAllowMethods: [GET PUT]}", "`GET PUT` is left"),
        ("headers: {customRequestHeaders: {Connection: Upgrade, Upgrade: websocket}}", "Upgrade is left out"),
        ("retry: {attempts: 50}", "at most 10"),
        ("compress: {minResponseBodyBytes: 10}", "only the first one applies"),
        ("compress: {excludedContentTypes: [text/x-own]}", "nothing is compressed"),
    ],
)
def test_the_route_stays_open(tmp_path: Path, middleware: str, note: str) -> None:
    made = imported(_FILE.format(middleware), tmp_path, "dynamic.yml")
    assert (made.route("api")["pool"], "403" in made.text) == ("s", False)
    assert note.lower() in made.omissions.lower()
