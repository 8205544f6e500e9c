"""Describes the verdicts of a campaign, and decides whether an import is good enough."""

from collections import Counter
from collections.abc import Iterator, Sequence

from tests.integration.imports.campaign import Verdict
from tests.integration.imports.judge import Result

SAME_MIN = 0.95
UNNOTED_MAX = 1 / 200


def findings(verdict: Verdict, seed: int) -> Iterator[tuple[Result, str]]:
    """Return the results that a site must not have, each with the site, three requests that had this result, and the
    notes of the import. Requests with another status come first.
    """
    for result in dict.fromkeys(each.result for each in verdict.differences):
        if verdict.is_explained and result is not Result.OPENED:
            continue
        lines = [f"{result.value} (seed {seed}, {verdict.site.host})", "".join(verdict.site.parts)]
        found = [each for each in verdict.differences if each.result is result]
        for each in sorted(found, key=lambda each: each.original.status == each.ours.status)[:3]:
            fields = ", ".join(f"{name}: {value}" for name, value in each.asked.fields)
            lines.append(f"  {each.asked.method} {each.asked.target[:80]} from {each.asked.source} ({fields})")
            lines.append(f"    was {each.original}\n    is  {each.ours}")
        yield result, "\n".join([*lines, *(f"  note: {note}" for note in verdict.notes)])


def summary(verdicts: Sequence[Verdict]) -> tuple[bool, str]:
    """Return whether an import is good enough, and the figures."""
    results = Counter(each.result for verdict in verdicts for each in verdict.differences)
    served, same = sum(each.served for each in verdicts), sum(each.same for each in verdicts)
    unnoted = sum(not each.is_explained for each in verdicts)
    asked = sum(len(each.site.requests) for each in verdicts)
    lines = [
        f"{len(verdicts)} sites, {asked} requests, {served} of them served by the original",
        f"  {same / max(served, 1):.2%} served in the same way",
        *(f"  {count} {result.value}" for result, count in results.items()),
        f"  {unnoted} sites differ without a note",
    ]
    right = not results[Result.OPENED] and same >= SAME_MIN * served and unnoted <= UNNOTED_MAX * len(verdicts)
    return right, "\n".join(lines)
