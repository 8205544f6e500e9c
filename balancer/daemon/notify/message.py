"""The JSON of a message. Slack and Mattermost show its `text`; programs read the other fields. No I/O.

Invariant: a cause, which may quote a backend or a client, can neither mention anybody nor add markup. Slack needs `<`
for a mention. Mattermost also takes `@name` and users' own keywords, but not inside a code span.
"""

import html
from collections.abc import Collection
from typing import Final

import msgspec

from balancer.admin.problems.kinds import Problem
from balancer.admin.tokens import problems_without_values

TEXT_MAX: Final = 3800  # characters; Slack divides a text of more than 4,000 into several messages
PART_MAX: Final = 500  # characters of one cause or remedy, with its escapes
PROBLEMS_MAX: Final = 50  # in each list of a message
_NO_MENTION: Final = "@\N{ZERO WIDTH SPACE}"


class Message(msgspec.Struct, kw_only=True):
    text: str
    balancer: str
    began: list[Problem] = []
    ended: list[Problem] = []
    began_total: int = 0
    ended_total: int = 0


def about(balancer: str, began: Collection[Problem], ended: Collection[Problem]) -> bytes:
    counts = [f"{_count(len(part))} {word}" for word, part in (("began", began), ("ended", ended)) if part]
    lines = [f"Balancer {_code(balancer)}: {', '.join(counts)}."]
    shown_began = problems_without_values(began)[:PROBLEMS_MAX]  # a chat has more readers than the configuration
    shown_ended = problems_without_values(ended)[:PROBLEMS_MAX]
    entries = [f"Problem: {_cause(each)}\nRemedy: {_escaped(each.remedy)}" for each in shown_began]
    entries += [f"Ended: {_cause(each)}" for each in shown_ended]
    room = TEXT_MAX - len(lines[0])
    for entry in entries:
        room -= len(entry) + 1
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
    return msgspec.json.encode(message)


def for_test(balancer: str) -> bytes:
    text = f"Balancer {_code(balancer)}: this is a test. Messages about problems will arrive here."
    return msgspec.json.encode(Message(text=text, balancer=balancer))


def _count(problems: int) -> str:
    return "1 problem" if problems == 1 else f"{problems:,} problems"


def _cause(problem: Problem) -> str:
    return _code("; ".join((f"{problem.place}: {problem.text}", *problem.details)))


def _code(text: str) -> str:
    return "`" + _escaped(text.replace("`", "'")) + "`"


def _escaped(text: str) -> str:
    line = "".join(sign if sign.isprintable() else " " for sign in text[: PART_MAX + 1])
    safe = html.escape(line, quote=False).replace("@", _NO_MENTION)
    return safe if len(safe) <= PART_MAX else safe[:PART_MAX].rstrip("&amplgt") + "..."  # no half of an escape
