"""Checks the error pages of a configuration. For each unusable page, it reports the place in the configuration."""

from collections.abc import Iterator

from balancer.config.load import Loaded
from balancer.config.model import Listener, Route
from balancer.config.reading.source import Path, Source
from balancer.daemon.loading.page_files import UnfitPageError, read_page
from balancer.daemon.loading.tls_checks import Finding
from balancer.disk.text_encoding import as_utf8


def check_pages(loaded: Loaded) -> Iterator[Finding]:
    """Yield a finding for each unusable error page. The finding points to the first key that names the page."""
    checked: set[str] = set()
    for place, part in parts_with_places(loaded):
        settings = part.error_pages
        if settings is None:
            continue
        for status, path in settings.files:
            if path not in checked:
                checked.add(path)
                spot = _as_written((*place, "error_pages"), status, loaded.source)
                try:
                    if not as_utf8(read_page(path)).strip():
                        yield spot, f"{path} is empty, so clients see an empty page; write a text into it", True
                except (UnfitPageError, OSError) as error:
                    yield spot, str(error), False


def parts_with_places(loaded: Loaded) -> Iterator[tuple[Path, Listener | Route]]:
    """Yield all listeners and routes, each with its position in the configuration file."""
    for listener in loaded.config.listeners:
        yield ("listeners", listener.name), listener
    for route in loaded.config.routes:
        yield loaded.routes[route.name], route


def _as_written(place: Path, status: str, source: Source) -> Path:
    """Return the key path of an error page in the spelling of the file, which may have `5XX` instead of `5xx`."""
    return (*place, next((key for key in source.names(place) if key.lower() == status), status))
