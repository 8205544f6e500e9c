"""Checks of the CORS settings."""

from collections.abc import Iterator

from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.listeners import Listener
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.errors import Problem


def cors(part: Listener | Route, place: Path, source: Source) -> Iterator[Problem]:
    setting = part.cors
    if setting is None:
        return
    spot: Path = (*place, "cors")
    if not setting.origins:
        if source.given((*spot, "origins")):
            yield source.problem(
                (*spot, "origins"), "is empty; name an origin such as https://app.example, or write cors: off"
            )
        return
    if "*" in setting.origins:
        if setting.credentials:
            yield source.problem(
                (*spot, "credentials"),
                'browsers refuse credentials for all origins ("*"); name the origins, such as https://app.example or '
                "https://*.example.com, or remove this",
            )
        elif len(setting.origins) > 1:
            yield source.problem(
                (*spot, "origins"), '"*" already allows all origins; remove it, or remove the others', warning=True
            )
    elif setting.credentials:
        for index, origin in enumerate(setting.origins):
            if origin.startswith("*."):
                yield source.problem(
                    (*spot, "origins", index),
                    f"{shown(origin)} also allows pages by http, which others in the network can forge, and "
                    f"credentials let them act as the user; write https://{origin}, and add http://{origin} only if "
                    "you need it",
                )
    if setting.credentials and "*" in setting.expose:
        yield source.problem(
            (*spot, "expose"),
            "browsers take this * for a field name if credentials are allowed; name the fields",
            warning=True,
        )
    yield from _idle_edits(part, place, source)


def _idle_edits(part: Listener | Route, place: Path, source: Source) -> Iterator[Problem]:
    """Warn about changes of header fields that have no effect, because `cors` sets these fields itself."""
    changes = part.headers.response
    for key, names in (("set", changes.set), ("add", changes.add), ("default", changes.default)):
        for name in names:
            if name.lower().startswith("access-control-"):
                yield source.problem(
                    (*place, "headers", "response", key, name, KEY),
                    "has no effect, because cors writes these fields; remove it",
                    warning=True,
                )
