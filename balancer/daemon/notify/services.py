"""Recognises the chat service of a webhook by its URL. No I/O.

The path alone is enough, so a service is also recognised behind a relay.
"""

import re
from typing import Final
from urllib.parse import urlsplit

from balancer.config.model import Notify
from balancer.config.model.config import NotifyFormat

NAMES: Final[dict[NotifyFormat, str]] = {"teams": "Teams", "discord": "Discord", "google_chat": "Google Chat"}

_PATHS: Final[dict[NotifyFormat, str]] = {
    "teams": r"/workflows/[^/]+/triggers/[^/]+/paths/invoke|/webhookb2/",
    "discord": r"/api(/v\d+)?/webhooks/\d+/[^/]+(/slack|/github)?/?$",
    "google_chat": r"/v1/spaces/[^/]+/messages/?$",
}
_HOSTS: Final[dict[NotifyFormat, str]] = {
    "teams": r"logic\.azure\.com|api\.powerplatform\.com|webhook\.office\.com|teams\.microsoft\.com",
    "discord": r"discord\.com|discordapp\.com",
    "google_chat": r"chat\.googleapis\.com|chat\.google\.com",
}


def service_of(url: str) -> NotifyFormat:
    """Return "json" for Slack, Mattermost and unknown receivers."""
    parts = urlsplit(url)
    for service in NAMES:
        if re.search(_PATHS[service], parts.path) or re.search(rf"(^|\.)({_HOSTS[service]})$", parts.hostname or ""):
            return service
    return "json"


def format_of(settings: Notify) -> NotifyFormat:
    return service_of(settings.url) if settings.format == "auto" else settings.format


def request_target(settings: Notify) -> str:
    url = urlsplit(settings.url)
    path = url.path or "/"
    query = url.query
    if format_of(settings) == "discord":
        # With a suffix, Discord expects another format. Without `wait`, it reports success for messages that it drops.
        path = re.sub(r"/(slack|github)/?$", "", path)
        others = [each for each in query.split("&") if each and not each.startswith("wait=")]
        query = "&".join([*others, "wait=true"])
    return f"{path}?{query}" if query else path
