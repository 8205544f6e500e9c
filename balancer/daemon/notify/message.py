"""The JSON of a message, in the format of its receiver. No I/O.

Invariant: a cause, which may quote a backend or a client, can neither mention anybody nor add markup. Slack and Google
Chat need `<` for a mention. Mattermost also takes `@name` and users' own keywords, but not inside a code span. Discord
is told to mention nobody, and a text run of Teams has no markup.
"""

import html
from collections.abc import Collection
from typing import Final

import msgspec

from balancer.admin.problems.kinds import MEMBER_LOST, OF_OTHERS, Problem
from balancer.admin.tokens import problems_without_values
from balancer.config.model.config import NotifyFormat

# Characters, without the last line. Slack divides a text of more than 4,000 into several messages. Such a text also
# stays below the 28 KB of Teams and the 32,000 bytes of Google Chat.
TEXT_MAX: Final = 3800
DISCORD_TEXT_MAX: Final = 1900  # it refuses more than 2,000
PART_MAX: Final = 500  # characters of one cause or remedy, with its escapes
PROBLEMS_MAX: Final = 50  # in each list of a message
_NO_MENTION: Final = "@\N{ZERO WIDTH SPACE}"


class Message(msgspec.Struct, kw_only=True):
    """The format `json`. Slack and Mattermost show `text`; programs read the other fields."""

    text: str
    balancer: str
    began: list[Problem] = []
    ended: list[Problem] = []
    began_total: int = 0
    ended_total: int = 0


def about(balancer: str, began: Collection[Problem], ended: Collection[Problem], form: NotifyFormat) -> bytes:
    counts = [f"{_count(len(part))} {word}" for word, part in (("began", began), ("ended", ended)) if part]
    lines = [f"Balancer {_code(balancer, form)}: {', '.join(counts)}."]
    shown_began = problems_without_values(began)[:PROBLEMS_MAX]  # a chat has more readers than the configuration
    shown_ended = problems_without_values(ended)[:PROBLEMS_MAX]
    entries = [f"Problem: {_cause(each, form)}\nRemedy: {_escaped(each.remedy, form)}" for each in shown_began]
    entries += [f"Ended: {_cause(each, form)}" for each in shown_ended]
    room = (DISCORD_TEXT_MAX if form == "discord" else TEXT_MAX) - _length(lines[0])
    for entry in entries:
        room -= _length(entry) + 1
        if room < 0:
            break
        lines.append(entry)
    if left_out := len(began) + len(ended) - (len(lines) - 1):
        lines.append(f"And {left_out:,} more. `balancer status` lists the present problems.")
    message = Message(
        text="\n".join(lines),
        balancer=balancer,
        began=shown_began,
        ended=shown_ended,
        began_total=len(began),
        ended_total=len(ended),
    )
    return _encoded(message, form)


def for_test(balancer: str, form: NotifyFormat) -> bytes:
    text = f"Balancer {_code(balancer, form)}: this is a test. Messages about problems will arrive here."
    return _encoded(Message(text=text, balancer=balancer), form)


def _encoded(message: Message, form: NotifyFormat) -> bytes:
    match form:
        case "teams":
            card = {"contentType": "application/vnd.microsoft.card.adaptive", "content": _card(message.text)}
            return msgspec.json.encode({"type": "message", "attachments": [card]})
        case "discord":
            return msgspec.json.encode({"content": message.text, "allowed_mentions": {"parse": []}})
        case "google_chat":  # it refuses unknown fields
            return msgspec.json.encode({"text": message.text})
        case "json":
            return msgspec.json.encode(message)


def _card(text: str) -> dict[str, object]:
    blocks = [{"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": line}]} for line in text.split("\n")]
    return {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": blocks,
    }


def _length(text: str) -> int:
    """In UTF-16 code units, which is the strictest way in which a service may count characters."""
    return len(text.encode("utf-16-le")) // 2


def _count(problems: int) -> str:
    return "1 problem" if problems == 1 else f"{problems:,} problems"


def _cause(problem: Problem, form: NotifyFormat) -> str:
    names_them = problem.kind in OF_OTHERS or problem.kind == MEMBER_LOST.name
    seen_at = "" if names_them or not problem.balancers else f"at {', '.join(problem.balancers)}, "
    return _code("; ".join((f"{seen_at}{problem.place}: {problem.text}", *problem.details)), form)


def _code(text: str, form: NotifyFormat) -> str:
    if form == "teams":
        return _escaped(text, form)
    return "`" + _escaped(text.replace("`", "'"), form) + "`"


def _escaped(text: str, form: NotifyFormat) -> str:
    safe = "".join(sign if sign.isprintable() else " " for sign in text[: PART_MAX + 1])
    if form == "json":
        safe = html.escape(safe, quote=False).replace("@", _NO_MENTION)
    elif form == "google_chat":  # it has no escapes
        safe = safe.replace("<", "\N{SINGLE LEFT-POINTING ANGLE QUOTATION MARK}")
    return safe if len(safe) <= PART_MAX else safe[:PART_MAX].rstrip("&amplgt") + "..."  # no half of an escape
