"""Parameters for scripts."""

import pytest

from balancer.config.model import ListenerLimits
from balancer.config.model.fastcgi import FastCgi
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.upstream.connections.fastcgi_parameters import Parameters
from balancer.proxy.upstream.connections.http1 import request_head
from balancer.proxy.upstream.request import BackendRequest, ScriptClient, ScriptFile
from balancer.routing.values import RequestValues
from tests.unit.proxy.fake_client import FakeClient


def params(
    target: str = "/",
    *lines: str,
    view: ClientView | None = None,
    sent: str = "",
    script: ScriptFile | None = None,
    **settings: object,
) -> dict[str, str]:
    """The parameters for a request whose head has these further lines. `sent` is the target for backends."""
    head = parse_request_head(f"GET {target} HTTP/1.1\r\nHost: a.example:81\r\n\r\n".encode(), ListenerLimits())
    view = view or ClientView("192.0.2.7", b"http", b"a.example:81")
    fields = "\r\n".join(("", "Host: a.example:81", *lines))
    request = BackendRequest(b"GET", (sent or target).encode(), fields.encode())
    request.set_script(script)
    made = Parameters(FastCgi(**{"root": "/srv/", **settings}))  # type: ignore[arg-type]
    request.set_client(ScriptClient(RequestValues(head, view, b"id", FakeClient()), "192.0.2.1", "50000"))
    return {name.decode(): value.decode() for name, value in made.of(request).items()}


@pytest.mark.parametrize(
    ("target", "script", "rest"),
    [
        ("/", "/index.php", None),
        ("/a/b?x=/c.php", "/index.php", None),
        ("/a.php", "/a.php", None),
        ("/a.php/b.php/", "/a.php", "/b.php/"),
        ("/a.phpx/b", "/index.php", None),
        ("//x/../%61%20b.php", "/a b.php", None),
        ("/..%2F..%2Fetc/a.php", "/index.php", None),
    ],
)
def test_the_path_names_the_script(target: str, script: str, rest: str | None) -> None:
    made = params(target)
    assert (made["SCRIPT_NAME"], made["SCRIPT_FILENAME"]) == (script, f"/srv{script}")
    assert made.get("PATH_INFO") == rest
    assert made["DOCUMENT_URI"] == script + (rest or "")
    assert made["REQUEST_URI"] == target


def test_a_route_with_files_selects_the_script_through_internal_fields() -> None:
    script = ScriptFile(b"/www", b"/x/index.php", b"/y")
    made = params("/a.php", script=script, root=None)
    assert made["SCRIPT_FILENAME"] == "/www/x/index.php"
    assert made["PATH_INFO"] == "/y"
    assert params("/a.php", script=script)["SCRIPT_FILENAME"] == "/srv/x/index.php", "the scripts are elsewhere for PHP"
    assert not any(name.startswith(":") for name in made)


@pytest.mark.parametrize(
    ("target", "sent", "name", "uri"),
    [
        ("/blog/news?a=1", "/news?a=1", "/blog/index.php", "/blog/index.php"),
        ("/blog/", "/", "/blog/index.php", "/blog/index.php"),
        ("/blog", "/", "/blog/index.php", "/blog/index.php"),
        ("//b.example/../blog/news", "/news", "/blog/index.php", "/blog/index.php"),
        ("/my%20blog/a.php/b", "/a.php/b", "/my blog/a.php", "/my blog/a.php/b"),
        ("/blog/a.php", "/v2/a.php", "/v2/a.php", "/v2/a.php"),
    ],
)
def test_the_script_name_includes_the_path_prefix_that_the_route_removed(
    target: str, sent: str, name: str, uri: str
) -> None:
    """Applications find their own URL in it, and compare it with REQUEST_URI."""
    made = params(target, sent=sent)
    assert (made["SCRIPT_NAME"], made["DOCUMENT_URI"], made["REQUEST_URI"]) == (name, uri, target)
    assert "blog" not in made["SCRIPT_FILENAME"]


def test_http_backends_do_not_get_the_script() -> None:
    request = BackendRequest(b"GET", b"/", b"\r\nA: :b")
    request.set_script(ScriptFile(b"/y", b"/x", b""))
    assert request_head(request) == b"GET / HTTP/1.1\r\nA: :b\r\n\r\n"


def test_repeated_fields_are_joined() -> None:
    made = params("/", "Accept: a", "accept: b", "Cookie: a=1", "Cookie: b=2")
    assert (made["HTTP_ACCEPT"], made["HTTP_COOKIE"]) == ("a, b", "a=1; b=2")


def test_scripts_get_the_client_address_that_trusted_proxies_report() -> None:
    made = params(view=ClientView("198.51.100.1", b"https", b"a.example", b"443", ["198.51.100.1"]))
    names = ("REMOTE_ADDR", "REMOTE_PORT", "SERVER_NAME", "SERVER_PORT", "REQUEST_SCHEME", "HTTPS")
    assert [made[name] for name in names] == ["198.51.100.1", "", "a.example", "443", "https", "on"]
    direct = params()
    assert [direct.get(name) for name in names] == ["192.0.2.7", "50000", "a.example", "81", "http", None]


def test_the_configuration_can_add_and_replace_parameters() -> None:
    made = params(params={"APP_ENV": "test", "REMOTE_USER": "{client}", "SERVER_NAME": "b", "CONTENT_LENGTH": "9"})
    assert (made["APP_ENV"], made["REMOTE_USER"], made["SERVER_NAME"]) == ("test", "192.0.2.7", "b")
    assert made["CONTENT_LENGTH"] == "", "it frames the body"


def test_a_script_gets_no_unverified_name() -> None:
    head = parse_request_head(b"GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Basic YW5uOng=\r\n\r\n", ListenerLimits())
    parameters = Parameters(FastCgi(root="/srv", params={"REMOTE_USER": "{user}"}))
    for user, expected in ((None, b""), (b"ann", b"ann")):
        values = RequestValues(head, ClientView("192.0.2.7", b"http", b"a"), b"id", FakeClient(), user=user)
        request = BackendRequest(b"GET", b"/")
        request.set_client(ScriptClient(values, "192.0.2.1", "50000"))
        assert parameters.of(request)[b"REMOTE_USER"] == expected
