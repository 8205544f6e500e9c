"""Addresses and request heads of our own HTTP client."""

import pytest

from balancer.transport.api.http_client import HttpClientError, address_of, request_head


@pytest.mark.parametrize("url", ["127.0.0.1:9901", "https://a", "http://", "http://a:b", "http://a/b", "ftp://a", ""])
def test_the_error_for_a_wrong_address_shows_a_correct_address(url: str) -> None:
    with pytest.raises(HttpClientError, match="http://HOST:PORT or unix:/PATH"):
        address_of(url)


@pytest.mark.parametrize(("path", "headers"), [("/a\r\nX: y", []), ("/", [("a", "b\nc: d")])])
def test_a_line_break_in_a_field_or_path_is_refused(path: str, headers: list[tuple[str, str]]) -> None:
    with pytest.raises(HttpClientError, match="line end"):
        request_head("GET", path, "a", headers, 0)
