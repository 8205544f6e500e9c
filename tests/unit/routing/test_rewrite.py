"""The path for the backend if a route removes or replaces a prefix."""

import pytest

from balancer.config.model import Rewrite
from balancer.errors import ProtocolError
from balancer.routing.rewrite import Rewriter, rewrite_target


@pytest.mark.parametrize(
    ("strip", "replace", "target", "sent"),
    [
        ("/v1", "", b"/v1/x", b"/x"),
        ("/v1", "", b"/v1/x?a=/v1/", b"/x?a=/v1/"),
        ("/v1", "", b"/v1", b"/"),
        ("/v1", "", b"/v1/", b"/"),
        ("/v1", "", b"/v1?q", b"/?q"),
        ("/v1", "", b"/v10", b"/v10"),
        ("/v1", "", b"/x/v1", b"/x/v1"),
        ("/v1", "", b"/v1?", b"/?"),
        ("/v1/", "", b"/v1/x", b"/x"),
        ("/v1", "/api", b"/v1/x", b"/api/x"),
        ("/v1", "/api", b"/v1", b"/api"),
        ("/v1", "/api/", b"/v1/", b"/api/"),
        ("/v1", "/api", b"/other", b"/other"),
        ("/", "/api", b"/x", b"/api/x"),
        ("/", "/api", b"/", b"/api/"),
        ("/v1", "/", b"/v1/x", b"/x"),
        ("/v1", "/café", b"/v1/x", b"/caf%C3%A9/x"),
        ("/v1", "", b"*", b"*"),
        ("/v1", "", b"/v1/x;s=1", b"/x;s=1"),
        ("/v1", "", b"/v1;s=1/x;t?q", b"/x;t?q"),
        ("/v1", "", b"/v1;s=1?q", b"/;s=1?q"),
        ("/v1", "/api", b"/v1;s=1", b"/api;s=1"),
        ("/v1/a", "", b"/v1;s=1/a;t/b", b"/b"),
        ("/v1", "", b"/v10;s=1", b"/v10;s=1"),
    ],
)
def test_a_prefix_is_removed_or_replaced_only_as_whole_segments(
    strip: str, replace: str, target: bytes, sent: bytes
) -> None:
    assert rewrite_target(Rewrite(strip_prefix=strip, replace_prefix=replace), target) == sent


@pytest.mark.parametrize(
    ("target", "sent"),
    [
        (b"/v1/a%2Fb%7ec//d/./e", b"/a%2Fb%7ec//d/./e"),  # these escapes do not hide the prefix, so they stay
        (b"/%761/a%7e", b"/a~"),
        (b"//v1//a", b"/a"),
        (b"/x/../v1/a", b"/a"),
    ],
)
def test_the_path_keeps_its_original_encoding_unless_the_encoding_hides_the_prefix(target: bytes, sent: bytes) -> None:
    assert rewrite_target(Rewrite(strip_prefix="/v1"), target) == sent


@pytest.mark.parametrize(
    ("target", "sent"),
    [
        (b"/v1//evil.example/x", b"/evil.example/x"),
        (b"/v1////x", b"/x"),
        (b"/v1/a/../../v1/b", b"/b"),
        (b"/v1/%2e%2e/b", b"/v1/%2e%2e/b"),  # this path means /b, which is not below /v1
        (b"/v1/..%2Fb", b"/..%2Fb"),
    ],
)
def test_no_rewritten_path_leads_out_of_the_prefix_or_to_another_host(target: bytes, sent: bytes) -> None:
    assert rewrite_target(Rewrite(strip_prefix="/v1"), target) == sent


@pytest.mark.parametrize(
    ("strip", "replace", "target"),
    [
        ("/", "/shop", b"/..;/manager/html"),
        ("/", "/shop", b"/a/..;/..;x/manager/html"),
        ("/v1", "/api", b"/v1/..;/v1/secret"),
        ("/v1", "/api", b"/v1/..%2Fv1/secret"),
        ("/v1", "/api", b"/v1/..%5cv1%5csecret"),
    ],
)
def test_no_backend_can_read_a_rewritten_path_as_a_path_outside_the_new_prefix(
    strip: str, replace: str, target: bytes
) -> None:
    rewrite = Rewrite(strip_prefix=strip, replace_prefix=replace)
    with pytest.raises(ProtocolError, match=f"^read as '/[^']*' the rewritten path leaves '{replace}'$"):
        rewrite_target(rewrite, target, strict=True)
    assert rewrite_target(rewrite, target).startswith(replace.encode())


@pytest.mark.parametrize(
    ("replace", "target", "sent"),
    [
        ("/api", b"/v1/a;s=1/b", b"/api/a;s=1/b"),
        ("/api", b"/v1/a%2Fb//c", b"/api/a%2Fb//c"),
        ("/api", b"/v1;s=1", b"/api;s=1"),
        ("/api", b"/v1/a/..;/b", b"/api/a/..;/b"),
        ("/api;v=1", b"/v1/a", b"/api;v=1/a"),
        ("/group%2Fproject", b"/v1/a;x", b"/group%2Fproject/a;x"),
    ],
)
def test_a_path_is_sent_if_every_reading_of_it_is_below_the_new_prefix(
    replace: str, target: bytes, sent: bytes
) -> None:
    assert rewrite_target(Rewrite(strip_prefix="/v1", replace_prefix=replace), target, strict=True) == sent


def test_a_path_without_normal_form_is_refused() -> None:
    with pytest.raises(ProtocolError):
        rewrite_target(Rewrite(strip_prefix="/v1"), b"/v1/%00")


def with_value(to: str, value: str) -> str:
    rewriter = Rewriter(Rewrite(strip_prefix="", regex="/(.*)", to=to), strict=True)
    return rewriter.target(b"/rest?q", {"v": value.encode()}).decode()


@pytest.mark.parametrize(
    ("to", "value", "sent"),
    [
        ("/t/{python.v}/{1}", "a/b", "/t/a/b/rest?q"),
        ("/t/{python.v}", "/a%20b é?#;\\5%", "/t/a%20b%20%C3%A9%3F%23%3B%5C5%25?q"),
        ("/t/{python.v}", "", "/t/?q"),
        ("/t/{python.v}", "a..b/.c", "/t/a..b/.c?q"),
        ("{python.v}", "//host/a", "/host/a?q"),
        ("/t?a={python.v}&b={1}", "../&c=%41", "/t?a=../%26c%3D%2541&b=rest&q"),
    ],
)
def test_a_value_of_a_function_is_escaped_for_its_place(to: str, value: str, sent: str) -> None:
    assert with_value(to, value) == sent


@pytest.mark.parametrize(
    "value", ["..", ".", "a/../..", "%2e%2E", ".%2e%2fa", "%252e%252e", "..\\a", "..;a", "a%00", "", "/", "%2f"]
)
def test_a_value_of_a_function_cannot_leave_its_place(value: str) -> None:
    with pytest.raises(ProtocolError):
        with_value("/t/{python.v}/{1}", value)


def test_a_missing_value_gives_no_path() -> None:
    with pytest.raises(ProtocolError):
        with_value("/t/{python.other}", "a")
