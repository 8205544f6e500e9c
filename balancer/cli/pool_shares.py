"""The shares of new traffic that the weights give the backends of a pool."""

from balancer.admin.status import PARTLY, UP, BackendStatus, PoolStatus
from balancer.cli.terminal import printable

_SHOWN_MAX = 10


def shares_line(pool: PoolStatus, first: str) -> str:
    """Return a line that begins with the backend `first`, or "" if no backend can serve or the shares are unknown."""
    usable = [each for each in pool.backends if each.weight and not each.drained and each.state in (UP, PARTLY)]
    serving = [each for each in usable if not each.backup] or usable
    if pool.strategy == "first":
        serving = serving[:1]
    if len(serving) > 1 and serving[0].backup:
        return ""  # they depend on `ordered_backups`, which the daemon does not report
    weights = {each.name: _weight_of(each, pool) for each in serving}
    total = sum(weights.values())
    if not total:
        return ""
    ordered = sorted(pool.backends, key=lambda each: each.name != first)
    parts = []
    for backend in ordered[:_SHOWN_MAX]:
        share = _percent(weights[backend.name] / total) if backend.name in weights else f"0 %{_why_idle(backend)}"
        parts.append(f"{printable(backend.name)} {share}")
    if rest := ordered[_SHOWN_MAX:]:
        share = _percent(sum(weights.get(each.name, 0) for each in rest) / total)
        parts.append(f"{len(rest)} more with {share} together")
    return f"shares of new traffic: {', '.join(parts)}"


def _weight_of(backend: BackendStatus, pool: PoolStatus) -> int:
    """Each address of a host name is a server with the whole weight."""
    servers = len(backend.addresses) - len(backend.drained_addresses)
    return servers * (backend.weight if pool.uses_weights else 1)


def _why_idle(backend: BackendStatus) -> str:
    if not backend.weight:
        return ""
    if backend.drained:
        return " (drained)"
    if backend.state not in (UP, PARTLY):
        return f" ({backend.state})"
    return " (backup)" if backend.backup else " (standby)"


def _percent(share: float) -> str:
    """Rounding must not claim that a backend gets nothing, or everything."""
    if 0 < share < 0.001:
        return "under 0.1 %"
    if 0.999 < share < 1:
        return "over 99.9 %"
    return f"{round(share * 100, 1):g} %"
