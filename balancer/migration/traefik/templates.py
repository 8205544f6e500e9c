"""Resolves `{{ if }}` in the Go templates of Traefik's files, if the conditions test only environment variables.

A condition may decide about a login. So the import never guesses its variable, which must be set.
"""

import re
from typing import Final

from balancer.migration.plan import MigrationError
from balancer.migration.variables import Environment

_ACTION: Final = re.compile(r"\{\{(-\s)?\s*(if|else\s+if|else|end|range|with|define|block)\b([^{}]*?)(\s-)?\}\}")
_ENV: Final = r'env\s+["`](?P<name>\w+)["`]'
_TEXT: Final = r'["`](?P<text>[^"`\\]*)["`]'
_CONDITIONS: Final = tuple(
    re.compile(each, re.ASCII)
    for each in (
        _ENV,
        rf"(?P<test>not)?\s*\(\s*{_ENV}\s*\)",
        rf"(?P<test>eq|ne)\s+\(\s*{_ENV}\s*\)\s+{_TEXT}",
        rf"(?P<test>eq|ne)\s+{_TEXT}\s+\(\s*{_ENV}\s*\)",
    )
)


def chosen_branches(text: str, name: str, environment: Environment) -> str:
    """Return `text` with only the branches that Traefik takes. Each line keeps its number.

    The text stays as it is if it has other blocks or conditions. `name` is the name of the file. Raises MigrationError.
    """
    kept: list[tuple[int, int]] = []
    blocks: list[list[bool]] = []  # for each open `if`, the results of its conditions so far
    start = 0
    for action in _ACTION.finditer(text):
        word, condition = action[2], action[3].strip()
        if all(results[-1] and not any(results[:-1]) for results in blocks):
            part = text[start : action.start()]
            kept.append((start, start + len(part.rstrip() if action[1] else part)))
        start = len(text) - len(text[action.end() :].lstrip()) if action[4] else action.end()
        blocks += [[]] if word == "if" else []
        found = next(filter(None, (each.fullmatch(condition) for each in _CONDITIONS)), None)
        if blocks and word.endswith("if") and found is not None:
            if not environment.is_set(found["name"]):
                line = text.count("\n", 0, action.start()) + 1
                advice = f"set {found['name']} as it is for Traefik, even if it is empty, and import again"
                raise MigrationError(f"{name}:{line}: {action[0][:60]} depends on a variable; {advice}")
            blocks[-1].append(_holds(found, environment))
        elif blocks and word == "else" and not condition:
            blocks[-1].append(True)
        elif blocks and word == "end":
            blocks.pop()
        else:
            return text
    return text if blocks else _joined(text, [*kept, (start, len(text))])


def _holds(condition: re.Match[str], environment: Environment) -> bool:
    parts = condition.groupdict()
    is_equal = environment.value(parts["name"]) == parts.get("text", "")
    return is_equal == (parts.get("test") in ("eq", "not"))


def _joined(text: str, spans: list[tuple[int, int]]) -> str:
    """Join these parts of `text`. The line breaks between them come back at the next end of a line."""
    made, owed, previous = [], 0, 0
    for start, end in spans:
        owed += text.count("\n", previous, start)
        made.append(text[start:end].replace("\n", "\n" * (owed + 1), 1))
        owed, previous = 0 if "\n" in made[-1] else owed, end
    return "".join(made)
