"""The schema of `notify`. The URL is a secret, so no message repeats any part of it."""

from typing import Annotated, Any, ClassVar
from urllib.parse import urlsplit

from balancer.config.model.config import is_secret
from balancer.config.schema import addresses
from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import FileOrSecret, choice, duration, of

_EXAMPLE = "https://chat.example.com/hooks/KEY"


def webhook(text: str) -> str:
    url = text.strip()
    if not _is_valid(url):
        raise ValueError(f"this is not the URL of a webhook; write it like {_EXAMPLE}, in ASCII and without spaces")
    return url


def _is_valid(url: str) -> bool:
    if not url.isascii() or not url.isprintable() or " " in url:
        return False
    try:
        parts = urlsplit(url)
        host = parts.netloc.rpartition("@")[2]
        addresses.backend_address(f"{host}:80" if parts.port is None else host)
    except ValueError:
        return False
    return parts.scheme in ("http", "https")


class Notify(Base):
    """Messages about the problems that `balancer status` lists. A single value is the URL, or its `cluster:NAME`."""

    short: ClassVar[str] = "url"

    url: Annotated[str, of("URL", webhook)] | None = key(
        None,
        description="Webhook that gets each message as JSON, such as one of Slack, Mattermost, Teams, Discord or "
        "Google Chat. It is a secret, so take it from an environment variable. A user and a password in it are sent as "
        "basic auth. Unset: `url_file` has it.",
        example=_EXAMPLE,
    )
    url_file: FileOrSecret | None = key(
        None,
        description="File with the URL, which each reload reads. Unset: `url` has it.",
        example="cluster:webhook",
    )
    format: Annotated[str, choice("auto", "json", "teams", "discord", "google_chat")] = key(
        "auto",
        description="Format of the messages. json suits Slack, Mattermost and your own programs. auto: the URL shows "
        "the service, and unknown ones get json.",
    )
    after: Annotated[float, duration("0s", "24h")] = key(
        "30s", description="Time for which a problem must last. 30s: the restart of a backend is over sooner."
    )
    ca: FileOrSecret | None = key(
        None, description="PEM file with the CAs to trust for https. Unset: those of the system."
    )

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        return {"url_file" if is_secret(text) else "url": text}
