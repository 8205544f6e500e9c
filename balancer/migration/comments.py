"""Finds the part of the result to which the comment about an omission belongs.

Invariant: a comment stands only at a part from its own line, or from a block around this line. A comment without such a
part stands at the top of the file.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol

from balancer.migration.plan import Omission, Part, Place, Plan
from balancer.migration.repairs import Sections


class Block(Protocol):
    """A directive of nginx or Caddy."""

    @property
    def place(self) -> Place: ...

    @property
    def block(self) -> Sequence[Block] | None: ...


def record_blocks(directives: Iterable[Block], plan: Plan) -> None:
    for each in directives:
        for inner in each.block or ():
            plan.enclose(each.place, inner.place)
        record_blocks(each.block or (), plan)


class Comments:
    """Adds the comments to the notes of their parts. `by_site` has those for whole sites, and `first` the others."""

    def __init__(self, sections: Sections, plan: Plan) -> None:
        self.first: list[str] = []
        self.by_site: dict[str, list[str]] = {}
        self._plan = plan
        written = {part.site for part in sections["routes"].values()}
        self._sites = {place: heading for heading, place in plan.sites.items() if heading in written}
        self._from: dict[Place, Part] = {}
        self._at_line: dict[tuple[str, int], Part] = {}
        self._inside: dict[Place, list[tuple[int, Part]]] = {}
        for key in ("routes", "listeners", "pools"):  # of several parts from one line, the route gets the comment
            for part in sections[key].values():
                if (place := part.place) is not None:
                    self._from.setdefault(place, part)
                    self._at_line.setdefault((place.file, place.line), part)
                    for block in self._around(place):
                        self._inside.setdefault(block, []).append((place.line, part))
        for omission in plan.omissions:
            self._notes(omission.place).append(_text(omission))

    def _around(self, place: Place) -> list[Place]:
        return [block for block in self._plan.blocks.get((place.file, place.line), ()) if block != place]

    def _notes(self, place: Place) -> list[str]:
        """Return the list of comments for the line `place`."""
        line, seen = place.line, set()
        while place not in seen:  # blocks on one line seem to contain each other
            seen.add(place)
            if place in self._sites:
                return self.by_site.setdefault(self._sites[place], [])
            if part := self._from.get(place) or self._at_line.get((place.file, place.line)):
                return part.notes
            if inside := self._inside.get(place):  # a setting usually comes before the action to which it applies
                return min(inside, key=lambda each: (each[0] < line, abs(each[0] - line)))[1].notes
            blocks = self._around(place)
            if len(blocks) != 1:  # the line is outside of all blocks, or several blocks include its file
                break
            place = blocks[0]
        return self.first


def _text(omission: Omission) -> str:
    at = omission.place
    return f"Left out: {at.file}:{at.line} {at.text.partition(' ')[0]}: {omission.advice}"
