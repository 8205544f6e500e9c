"""Reads a webhook's answer: has it refused the message, and why? No I/O.

Invariant: a reason has no word of the URL or its credentials, apart from those that all URLs of a service have.
"""

import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import unquote

import msgspec

from balancer.config.model.config import NotifyFormat
from balancer.daemon.notify.services import NAMES

REASON_MAX: Final = 300  # characters
_READ_MAX: Final = 16 * 1024  # bytes; a longer answer is a page or an echo
_DEPTH_MAX: Final = 6
_WORD: Final = re.compile(r"[^\W_]{3,}")
_LONG_WORD: Final = 6  # characters; an answer may have a part of such a word, or join it with another
_OF_SERVICES: Final = """
api automations com direct hooks http https invoke key manual messages paths run services sig spaces thread token
triggers version webhook webhooks workflows
"""
_PUBLIC_WORDS: Final = frozenset(_OF_SERVICES.split())
_PAGE: Final = re.compile(rb"\s*<(!doctype|html)", re.IGNORECASE)
_CONNECTOR_FAILURE: Final = re.compile(rb"delivery failed|returned HTTP error")  # Teams sends these with 200


def refusal(status: int, body: bytes, service: NotifyFormat, secret: str) -> str:
    """Return "" if the answer is no refusal. `secret` has the URL, and all else that must not be repeated."""
    name = NAMES.get(service, "the webhook")
    if status // 100 == 2:
        if service != "json" and _PAGE.match(body):
            return f"{name} answers with a web page; `notify.url` must be that of a webhook, not of a channel"
        if service != "teams" or not _CONNECTOR_FAILURE.search(body):
            return ""
    text = f"{name} answers with the status {status}"
    reason = _without_secrets(_reason(body), secret)
    return f"{text} ({reason})" if reason else text


def _reason(body: bytes) -> str:
    if len(body) > _READ_MAX or body.lstrip().startswith(b"<"):
        return ""
    try:
        answer = msgspec.json.decode(body)
    except ValueError, RecursionError:
        return body.decode(errors="replace")
    if isinstance(answer, dict):
        answer = {key: answer[key] for key in ("message", "error", "errors") if key in answer} or answer
    return "; ".join(_texts(answer, _DEPTH_MAX))


def _texts(part: object, depth: int) -> Iterator[str]:
    """Discord nests the reason for each field. Teams and Google Chat have it in `error.message`."""
    if isinstance(part, str):
        yield part
    elif isinstance(part, dict) and depth:
        keys = [key for key in ("message", "errors") if key in part] if "message" in part else part
        for key in keys:
            yield from _texts(part[key], depth - 1)
    elif isinstance(part, list) and depth:
        for each in part:
            yield from _texts(each, depth - 1)


def _without_secrets(reason: str, secret: str) -> str:
    words = set(_WORD.findall(f"{secret} {unquote(secret)}".lower())) - _PUBLIC_WORDS

    def hidden(found: re.Match[str]) -> str:
        word = found[0].lower()
        if word in _PUBLIC_WORDS:
            return found[0]
        is_part = len(word) >= _LONG_WORD and any(word in each for each in words)
        has_part = any(len(each) >= _LONG_WORD and each in word for each in words)
        return "***" if word in words or is_part or has_part else found[0]

    line = " ".join("".join(sign if sign.isprintable() else " " for sign in reason).split())
    safe = _WORD.sub(hidden, line)
    return safe if len(safe) <= REASON_MAX else safe[:REASON_MAX] + "..."
