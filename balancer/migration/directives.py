"""What the import does with each directive of a foreign configuration.

Each reader has a table of directives. A directive that is not in the table could be an access restriction. So its part
of the site stays closed (answers 403) until the user decides.
"""

from collections.abc import Collection, Mapping

from msgspec import Struct

from balancer.migration.plan import Loss, Place, Plan


class Difference(str):
    """Advice in `missing` that the user gets once, as a remark, however many lines cause it."""


class Directives(Struct, frozen=True):
    """The directives of a product, or of one section of its files.

    - `translated`: directives that the reader translates. If it cannot, it adds a note.

    - `needless`: directives that the balancer does not need, each with the reason.

    - `missing`: directives that are left out and neither decide who may enter, nor which application gets a request.
      Each has advice for the user.

    - `guards`: directives that can refuse clients or choose a backend, and have no counterpart. Each has the reason why
      its part of the site stays closed.
    """

    translated: frozenset[str]
    needless: Mapping[str, str]
    missing: Mapping[str, str]
    guards: Mapping[str, str]

    @property
    def parts(self) -> tuple[Collection[str], ...]:
        return self.translated, self.needless, self.missing, self.guards

    def has(self, name: str) -> bool:
        return any(name in part for part in self.parts)

    def guard(self, name: str) -> str:
        """Return the reason why the part of the site with the directive `name` must stay closed, or ""."""
        if name in self.guards:
            return self.guards[name]
        return "" if self.has(name) else f"`{name}` is unknown, and may keep clients out"

    def note(self, name: str, place: Place, plan: Plan, loss: Loss = Loss.DETAIL) -> None:
        """Add a note that the directive `name` is left out.

        For a directive that restricts access, use `closed` instead.
        """
        if name in self.needless:
            plan.skip(name, self.needless[name])
        elif isinstance(self.missing.get(name), Difference):
            plan.remark(str(self.missing[name]))
        elif name in self.missing:
            plan.omit(place, self.missing[name], loss)


def names(text: str) -> frozenset[str]:
    return frozenset(text.split())


def with_one_reason(text: str, reason: str) -> dict[str, str]:
    return dict.fromkeys(text.split(), reason)
