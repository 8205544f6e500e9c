"""The list that `balancer import` prints: what is lost, what the user must do, and what visitors may notice.

A line that is left out is shown unless it is known to be a detail, because it may have been a limit or a policy.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from balancer.diagnosis.import_audit import Audit, Finding, Verdict
from balancer.diagnosis.import_losses import Lost
from balancer.migration.importing import Imported
from balancer.migration.plan import Loss, Noticeable, Omission, Task

# Directives for logs, name servers, buffers, reused connections, time limits and options of TLS.
_OF_OPERATION: Final = re.compile(
    r"(?:option )?(?:\w+[_-])*(?:log|httplog|capture|resolver|buffers?|keepalive|timeout|tune|hash|options)(?![a-z])"
)


def report(imported: Imported, audit: Audit, errors: list[str], *, verbose: bool) -> Iterator[str]:
    """Yield the lines of the list. `errors` are those that `balancer check` finds in the result."""
    yield from _section("The original includes these files, and the import has not read them:", imported.unread)
    yield from _section("The original can reach these, and the new file cannot:", [*map(_lost, audit.lost)])
    yield from _section("What you must do:", _tasks(imported, audit, errors, verbose=verbose))
    noticeable = [each for each in imported.remarks if isinstance(each, Noticeable)]
    yield from _section("What visitors may notice:", [*_notes(imported, _is_noticeable, by_site=verbose), *noticeable])
    remarks = [each for each in imported.remarks if not isinstance(each, Task | Noticeable)]
    needless = [f"{', '.join(names)}: {reason}" for reason, names in imported.needless.items()]
    if verbose:
        yield from _section("Other differences:", [*_notes(imported, _is_detail, by_site=True), *remarks])
        yield from _section("Not needed here:", needless)
        protections = [line for each in audit.protections for line in _finding(each)]
        yield from _section("Protections of the original, and what a stranger gets from the new file:", protections)
    yield ""
    yield _protections(audit.protections)
    details = [note for notes in imported.notes.values() for note in notes if _is_detail(note)]
    if not verbose and (count := len(details) + len(remarks) + len(needless)):
        yield f"Notes on defaults and details: {count}. --verbose shows them."


def _tasks(imported: Imported, audit: Audit, errors: list[str], *, verbose: bool) -> list[str]:
    lines = [line for each in audit.protections if each.verdict is Verdict.OPEN for line in _finding(each)]
    if errors:
        lines += ["`balancer check` does not accept the result yet:", *_indented(errors)]
    lines += _notes(imported, _is_task, by_site=verbose)
    return lines + [each for each in imported.remarks if isinstance(each, Task)]


def _is_task(note: Omission) -> bool:
    return note.loss is not Loss.DETAIL


def _is_detail(note: Omission) -> bool:
    return note.loss is Loss.DETAIL and _OF_OPERATION.match(note.place.text) is not None


def _is_noticeable(note: Omission) -> bool:
    return not _is_task(note) and not _is_detail(note)


def _notes(imported: Imported, is_wanted: Callable[[Omission], bool], *, by_site: bool) -> Iterator[str]:
    """Notes with the same directive and advice become one line. With `by_site`, each site keeps its own line."""
    equal: dict[tuple[str, str, str], list[Omission]] = {}
    groups: dict[str, list[list[Omission]]] = {}  # by the site of their first note
    for site, notes in imported.notes.items():
        for note in filter(is_wanted, notes):
            directive = note.place.text.partition(" ")[0]
            group = equal.setdefault((site if by_site else "", directive, note.advice), [])
            if not group:
                groups.setdefault(site, []).append(group)
            group.append(note)
    for site, of_site in groups.items():
        texts = [_joined(group) for group in of_site]
        if site:
            texts = [site, *_indented(texts)]
        yield from texts


def _joined(notes: list[Omission]) -> str:
    first, *others = notes
    lines: dict[str, list[str]] = {}
    for note in others:
        lines.setdefault(note.place.file, []).append(str(note.place.line))
    places = "; ".join(f"{file}:{', '.join(numbers)}" for file, numbers in lines.items())
    return f"{first} (also {places})" if others else str(first)


def _lost(lost: Lost) -> str:
    if lost.cause is None:
        return f"{lost.place}: LOST, and no note explains why; write a route for it"
    return f"{lost.place}: see the note on {lost.cause.file}:{lost.cause.line}"


def _finding(finding: Finding) -> list[str]:
    return [str(finding.place), f"  {finding.verdict.value}: {finding.text}"]


def _protections(findings: list[Finding]) -> str:
    if not findings:
        return "Protections: the import found no login, address list or refusal in the original."
    counts = Counter(each.verdict for each in findings)
    parts = [f"{counts[verdict]} {verdict.value}" for verdict in Verdict if counts[verdict]]
    return f"Protections: {', '.join(parts)}."


def _section(heading: str, lines: list[str]) -> list[str]:
    return ["", heading, *_indented(lines)] if lines else []


def _indented(lines: list[str]) -> list[str]:
    return [f"  {line}" for line in lines]
