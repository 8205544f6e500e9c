"""Which requests count as one page."""

from balancer.health.pages import PAGE_BYTES, page_of


def test_queries_and_segments_with_digits_do_not_distinguish_pages() -> None:
    assert page_of(b"GET", b"/orders/17/items?full") == page_of(b"GET", b"/orders/a8/items")
    assert len({page_of(b"GET", b"/orders"), page_of(b"POST", b"/orders"), page_of(b"GET", b"/users")}) == 3


def test_the_name_of_a_page_is_bounded() -> None:
    assert len(page_of(b"GET", b"/a" * 10_000)) == len(b"GET ") + PAGE_BYTES
