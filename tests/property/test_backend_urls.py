"""The translation of backend URLs reverses the rewrite of request paths."""

from hypothesis import example, given, settings
from hypothesis import strategies as st

from balancer.config.model import ListenerLimits, Rewrite
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.request import parse_request_head
from balancer.routing.backend_urls import BackendUrls, Name
from balancer.routing.rewrite import rewrite_target
from balancer.routing.values import RequestValues
from tests.support.samples.requests import NoCertificate

UNTIMED = settings(deadline=None)  # the duration of an example depends only on the machine

SEGMENTS = st.lists(st.sampled_from(["a", "app", "v2", "x"]), min_size=1, max_size=4)
PREFIXES = st.sampled_from(["/app", "/app/", "/a/app", "/"])
REPLACEMENTS = st.sampled_from(["", "/v2", "/app/v2", "/a"])
ENDS = st.sampled_from(["", "?q=/app"])


HEAD = parse_request_head(b"POST / HTTP/1.1\r\nHost: shop.example\r\n\r\n", ListenerLimits())
VALUES = RequestValues(HEAD, ClientView("192.0.2.1", b"http", b"shop.example"), b"id", NoCertificate())


def client_url(rewrite: Rewrite, url: bytes) -> bytes:
    urls = BackendUrls(rewrite, "on", names=lambda: {b"app:9001": Name(False, False)}, serves=lambda *_: False)
    return urls.url(url, VALUES)


@given(PREFIXES, REPLACEMENTS, SEGMENTS, ENDS)
@example("/api", "/api/v2", ["v2"], "")
@UNTIMED
def test_a_path_that_is_translated_for_the_client_is_rewritten_back_to_the_original(
    strip: str, replace: str, segments: list[str], end: str
) -> None:
    """Paths that already have the prefix are left out, because they may be meant for clients."""
    rewrite = Rewrite(strip_prefix=strip, replace_prefix=replace)
    prefix = strip.rstrip("/")
    path = (replace + "".join("/" + segment for segment in segments) or "/") + end
    backend = path.encode()
    has_prefix = (path.partition("?")[0] + "/").startswith(prefix + "/")
    if has_prefix and not replace.startswith(prefix + "/"):
        assert client_url(rewrite, backend) == backend
        return
    for url in (backend, b"http://shop.example" + backend):
        target = client_url(rewrite, url).removeprefix(b"http://shop.example")
        assert rewrite_target(rewrite, target) == backend
    assert rewrite_target(rewrite, client_url(rewrite, b"http://app:9001" + backend)) == backend


@given(st.binary(max_size=30))
@UNTIMED
def test_a_redirect_to_the_backend_becomes_a_path_that_cannot_name_another_host(tail: bytes) -> None:
    found = client_url(Rewrite(strip_prefix="/"), b"http://app:9001/" + tail)
    assert found.startswith(b"/")
    assert not found.startswith((b"//", b"/\\", b"/\t"))
