"""The pages that clients get for errors: which page belongs to an error, and JSON for programs."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from balancer.config.model.errors import BUILT_IN, UNREAD
from balancer.config.model.errors import ErrorPages as Settings
from balancer.protocols.http1.answers import JSON, json_error, prefers_json
from balancer.routing.page_template import Template, for_json, readable
from balancer.routing.values import RequestValues

type Templates = Mapping[str, Template]
"""The pages of a configuration by their paths, so that listeners and routes share them."""

_BUILT_IN_HTML: Final = b"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="robots" content="noindex">
<title>{status} {reason}</title>
<style>
:root { color-scheme: light dark; }
body { margin: 0; min-height: 100vh; display: grid; place-content: center; text-align: center;
  font: 1.1rem/1.5 system-ui, sans-serif; }
h1 { margin: 0; font-size: 5rem; font-weight: 200; line-height: 1.1; }
p { margin: .5rem 1rem; }
small { opacity: .7; overflow-wrap: anywhere; }
small:empty { display: none; }
small::before { content: "Request ID: "; }
</style>
</head>
<body>
<h1>{status}</h1>
<p>{reason}</p>
<p><small>{request_id}</small></p>
</body>
</html>
"""
_BUILT_IN: Final = Template("built-in.html", _BUILT_IN_HTML)
"""The page for `error_pages: on`. It is a template like the pages of users, and needs no other file."""


class ErrorPage(NamedTuple):
    content_type: bytes
    body: bytes


class ErrorPages:
    """The pages of a listener or a route."""

    __slots__ = ("_pages", "_replaced")

    def __init__(self, settings: Settings, templates: Templates) -> None:
        self._pages = {
            key: None if page is None else _template_of(page, templates) for key, page in settings.pages.items()
        }
        self._replaced = frozenset(settings.replaced)

    @classmethod
    def of(cls, settings: Settings | None, templates: Templates) -> ErrorPages | None:
        return None if settings is None or not any(settings.pages.values()) else cls(settings, templates)

    def page(self, status: int, values: RequestValues | None) -> ErrorPage | None:
        """Return the response to an error, or None if the client gets the usual text. `values` are None if the request
        could not be read.

        A client that prefers JSON gets JSON, even if the error has no page.
        """
        template = self._template(status)
        if template is not None and template.content_type == JSON:
            return ErrorPage(JSON, template.fill(status, values))
        if values is not None and prefers_json(values.head.field(b"accept")):
            return ErrorPage(JSON, json_error(status, for_json(readable(values.request_id))))
        return None if template is None else ErrorPage(template.content_type, template.fill(status, values))

    def has_custom_page(self, status: int) -> bool:
        return self._template(status) not in (None, _BUILT_IN)

    def replaces(self, status: int) -> bool:
        """Whether a page replaces a backend's response with this status. Return False if there is no page for it."""
        return not self._replaced.isdisjoint(_names(status)) and self._template(status) is not None

    def _template(self, status: int) -> Template | None:
        pages = self._pages
        return next((pages[name] for name in (*_names(status), "other") if name in pages), None)


def _template_of(page: str, templates: Templates) -> Template:
    return _BUILT_IN if page == BUILT_IN or templates[page].content == UNREAD else templates[page]


def _names(status: int) -> tuple[str, str]:
    return str(status), f"{status // 100}xx"
