"""The pages that clients get for errors, as plain structures."""

from collections.abc import Iterable, Iterator
from typing import Final, Protocol

from balancer.config.model.base import Struct

UNREAD: Final = b"\0unread"
"""In place of the content of a file that the daemon has started without."""
BUILT_IN: Final = "on"
"""This value, in place of the path of a file, selects the built-in page."""

EXTENSIONS: Final = (".html", ".htm", ".xhtml", ".xml", ".json", ".txt", ".http")
"""The extensions that a page can have. They determine its Content-Type."""


class ErrorPages(Struct, frozen=True, kw_only=True):
    """Pages for errors.

    A key of `pages` is a status such as "404", a class such as "5xx", or "other". Its value is the path of a file,
    BUILT_IN, or None for no page. `replaced` has statuses and classes: if a backend answers with one of them, the
    client gets the page instead.
    """

    pages: dict[str, str | None] = {}
    replaced: tuple[str, ...] = ()

    @property
    def files(self) -> Iterator[tuple[str, str]]:
        """The pages that are files, each with its key and path."""
        return ((key, page) for key, page in self.pages.items() if page is not None and page != BUILT_IN)


class WithErrorPages(Protocol):
    """A listener or a route."""

    @property
    def error_pages(self) -> ErrorPages | None: ...


def page_files(parts: Iterable[WithErrorPages]) -> list[str]:
    """Return the paths of all error pages that `parts` use. Each path occurs once."""
    used = (one.error_pages for one in parts if one.error_pages is not None)
    return list(dict.fromkeys(path for pages in used for _, path in pages.files))
