"""Which backends of a pool may be picked.

There are two steps, so that a change of one backend costs O(1) and not O(backends). `use_of` judges one backend, and a
`Tally` counts the results. From these counts alone, `rule` makes a `Ruling` for the whole pool. A backend is eligible
if this ruling admits it.
"""

from collections.abc import Iterable, Sequence
from enum import IntEnum, StrEnum

import msgspec

from balancer.health.checks import Health


class Use(IntEnum):
    """Whether a backend can get requests, and why not. Each value is also an index in the lists of a `Tally`."""

    BARRED = 0  # drained, or with weight 0; an operator decided this, so the backend is not used even in a panic
    UNHEALTHY = 1  # the health checks fail; an ejection is over or has not begun
    EJECTED = 2
    # No health check has had a result since the process started. Such a backend may serve if too few other backends are
    # usable.
    CHECKING = 3
    USABLE = 4
    NEVER_HEALTHY = 5  # its health checks fail, and it was never healthy
    NEW = 6  # it was added to a running pool, and no health check has had a result yet
    FAILING = 7  # its health checks fail, and it is ejected
    BUSY = 8  # its health checks time out, but it answers requests
    TERMINATING = 9  # it works, but is about to end; it serves only if no other backend can


def use_of(
    *,
    weight: int,
    drained: bool,
    health: Health | None,
    ejected: bool,
    half_open: bool = False,
    proven: bool = True,
    added: bool = False,
    busy: bool = False,
) -> Use:
    """Judge one backend. `health` None means that the pool has no health checks. `weight` is the current weight.

    `proven`: the backend was healthy once, or its pool once had no health checks. `added`: the backend was added after
    the process started. `half_open`: the time of the ejection is over. `busy`: see `Use`.
    """
    if drained or weight <= 0:
        return Use.BARRED
    if health is Health.UNHEALTHY:
        if not proven:
            return Use.NEVER_HEALTHY
        if ejected and not half_open:
            return Use.FAILING
        return Use.BUSY if busy else Use.UNHEALTHY
    if ejected:
        return Use.EJECTED
    if health is Health.CHECKING:
        return Use.NEW if added else Use.CHECKING
    return Use.USABLE


def while_terminating(use: Use, *, needs_role: bool) -> Use:
    """Correct `use_of` for a terminating backend. Its failure is expected, and must not cause a panic."""
    may_work = use is Use.USABLE or (use in (Use.CHECKING, Use.NEW) and not needs_role)
    return Use.TERMINATING if may_work else Use.BARRED


class Tally:
    """The number of primaries and of backups for each value of `Use`."""

    __slots__ = ("backups", "primaries")

    def __init__(self) -> None:
        self.primaries = [0] * len(Use)
        self.backups = [0] * len(Use)

    @property
    def usable(self) -> int:
        return self.primaries[Use.USABLE] + self.backups[Use.USABLE]

    @property
    def checking(self) -> int:
        return self.primaries[Use.CHECKING] + self.backups[Use.CHECKING]

    def add(self, use: Use, *, backup: bool) -> None:
        (self.backups if backup else self.primaries)[use] += 1

    def remove(self, use: Use, *, backup: bool) -> None:
        (self.backups if backup else self.primaries)[use] -= 1


class Tier(StrEnum):
    PRIMARY = "primary"
    BACKUP = "backup"
    NONE = "none"


class Ruling(msgspec.Struct, frozen=True):
    """Decides which backends are eligible: a backend must belong to the group `tier`, and its judgement must be in
    `uses`.

    `panic` means that too few backends are healthy, so unhealthy backends serve, too. `down` means that no backend is
    usable. But if the pool has no backend with a weight above 0, it is empty, not down.
    """

    tier: Tier
    uses: frozenset[Use] = frozenset()
    panic: bool = False
    down: bool = False

    def admits(self, use: Use, *, backup: bool) -> bool:
        return use in self.uses and self.tier is (Tier.BACKUP if backup else Tier.PRIMARY)


_USABLE = frozenset({Use.USABLE})
_CHECKING = frozenset({Use.CHECKING})
_EJECTED = frozenset({Use.EJECTED})
_NOT_KNOWN_BAD = frozenset({Use.USABLE, Use.CHECKING})
_NEW = frozenset({Use.NEW})
_TERMINATING = frozenset({Use.TERMINATING})
_MAY_ANSWER = frozenset({Use.EJECTED, Use.BUSY})
_EXPECTED = _NOT_KNOWN_BAD | _MAY_ANSWER | {Use.UNHEALTHY, Use.FAILING}

EMPTY = Ruling(Tier.NONE)
DOWN = Ruling(Tier.NONE, down=True)


def rule(tally: Tally, panic_threshold: float, *, is_auto: bool = False) -> Ruling:
    """Decide from the counts which backends are eligible. `panic_threshold` is a share of the primaries; 0 means no
    panic.

    At the start, only few backends are known to be usable. Until there are more, backends without a health check result
    serve as well, so that the first healthy backend does not get all the traffic.

    Newly added backends, and backends that were never healthy, cannot cause a panic. For example, a pool may get ten
    new backends that are not running yet. That pool has not lost any capacity.

    Health checks can wait behind work. So in a panic, busy backends serve although they fail their checks. Unless the
    threshold `is_auto`, all unhealthy backends do that are not ejected.
    """
    primaries, backups = tally.primaries, tally.backups
    usable, checking = primaries[Use.USABLE], primaries[Use.CHECKING]
    if usable or checking:
        enough = panic_threshold * sum(primaries[use] for use in _EXPECTED)
        if usable and usable >= enough:
            return Ruling(Tier.PRIMARY, _USABLE)
        if not usable and checking >= enough:
            return Ruling(Tier.PRIMARY, _CHECKING)
        if usable + checking >= enough:
            return Ruling(Tier.PRIMARY, _NOT_KNOWN_BAD)
        overruled = {Use.BUSY} if is_auto else {Use.BUSY, Use.UNHEALTHY}
        if any(primaries[use] for use in overruled) and (usable or not backups[Use.USABLE]):
            return Ruling(Tier.PRIMARY, _NOT_KNOWN_BAD | overruled, panic=True)
        if usable:
            return Ruling(Tier.PRIMARY, _USABLE)
    if backups[Use.USABLE]:
        return Ruling(Tier.BACKUP, _USABLE)
    for use in (_CHECKING, _NEW, _TERMINATING):
        for tier, counts in ((Tier.PRIMARY, primaries), (Tier.BACKUP, backups)):
            if any(counts[each] for each in use):
                return Ruling(tier, use)
    return _last_resort(tally, panic_threshold)


def rule_by_role(tally: Tally) -> Ruling:
    """Decide which backends are eligible in a pool whose health checks select a role. Only backends whose check passes
    may serve, so there is no panic.

    An ejected backend can have the role as well. It serves if no other backend has the role. The caller may count a
    backend as ejected only after its first check has passed.

    If no backend has the role, the pool counts as down only after all checks have had a result. Until then, an
    unchecked backend may still have the role.
    """
    for use in (_USABLE, _TERMINATING, _EJECTED):
        for tier, counts in ((Tier.PRIMARY, tally.primaries), (Tier.BACKUP, tally.backups)):
            if any(counts[each] for each in use):
                return Ruling(tier, use)
    if any(counts[use] for counts in (tally.primaries, tally.backups) for use in (Use.CHECKING, Use.NEW)):
        return EMPTY
    return DOWN if _in_use(tally.primaries) + _in_use(tally.backups) else EMPTY


def in_order_at_start(ruling: Ruling, uses: Iterable[tuple[Use, bool]], *, needs_role: bool) -> Ruling:
    """Correct a ruling for `strategy: first`, so that no backend serves only because its first check was the quickest.

    `uses` has each backend's judgement and whether it is a backup, in the order of the file. O(backends).
    """
    candidates = [(use, backup) for use, backup in uses if use in _NOT_KNOWN_BAD]
    use, backup = min(candidates, key=lambda each: each[1])
    if use is Use.USABLE:
        return ruling
    return EMPTY if needs_role else Ruling(Tier.BACKUP if backup else Tier.PRIMARY, _NOT_KNOWN_BAD)


def in_order_when_down(tally: Tally) -> Ruling:
    """Correct `DOWN` for `strategy: first`, which has no panic. An ejected backend is better than none."""
    for tier, counts in ((Tier.PRIMARY, tally.primaries), (Tier.BACKUP, tally.backups)):
        if counts[Use.EJECTED]:
            return Ruling(tier, _EJECTED, panic=True)
    return DOWN


def _last_resort(tally: Tally, panic_threshold: float) -> Ruling:
    """Choose the backends that serve if none is usable. Only ejected and busy backends may still answer."""
    for tier, counts in ((Tier.PRIMARY, tally.primaries), (Tier.BACKUP, tally.backups)):
        if panic_threshold > 0 and any(counts[use] for use in _MAY_ANSWER):
            return Ruling(tier, _MAY_ANSWER, panic=True)
    return DOWN if _in_use(tally.primaries) + _in_use(tally.backups) else EMPTY


def _in_use(counts: Sequence[int]) -> int:
    return sum(counts) - counts[Use.BARRED]
