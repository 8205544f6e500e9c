"""Which pools and backends continue under other names, also if several of them could."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.config.diff import difference
from balancer.config.model import Backend, Config, HealthCheck, Pool
from balancer.config.renames import renames_in_file, servers_of

PRIMARY = HealthCheck(path="/primary", role="primary")


def pool(text: str, check: HealthCheck | None = None) -> Pool:
    """In "p a1 b2", the pool p has the backend a at port 1 and the backend b at port 2."""
    name, *backends = text.split()
    entries = tuple(Backend(name=each[0], host="10.0.0.1", port=int(each[1])) for each in backends)
    return Pool(name=name, backends=entries, health_check=check, slow_start=30.0)


def config(*pools: str | Pool) -> Config:
    return Config(listeners=(), routes=(), pools=tuple(pool(one) if isinstance(one, str) else one for one in pools))


@pytest.mark.parametrize(
    ("old", "new", "report"),
    [
        ("p a1 b2", "p c1 b2", "pool p: c: renamed from a"),
        ("p a1 b2", "p b1 a2", "pool p: b: renamed from a, a: renamed from b"),
        ("p a1 b2", "p b1", "pool p: b drains, b: renamed from a"),
        ("p a1", "p a2 b1", "pool p: +1 backend (a; slow start, 30s), b: renamed from a"),
        ("p a1", "p a2", "pool p: another address for a"),
        ("p a1 b1", "p b1", "pool p: a drains"),
        ("p a1 b1", "p b1 c1", "pool p: c: renamed from a"),
        ("p a1 b1", "p c1 d1", "pool p: c: renamed from a, d: renamed from b"),
        ("p a1 b2", "q a1 c3", "pool q: renamed from p, +1 backend (c; slow start, 30s), b drains"),
        ("p a1; q a2", "q a1; p a2", "pool q: renamed from p; pool p: renamed from q"),
        ("p a1; q a1", "q a1", "pool p: removed"),
        ("p a1; q a1", "r a1; q a1", "pool r: renamed from p"),
        ("p a1 b2 c3", "q a1; r b2 c3", "pool q: new; pool r: renamed from p, a drains"),
        ("p a1 b2 c3", "p a1; r b2 c3", "pool r: new; pool p: b and c drain"),
    ],
)
def test_the_report_names_the_renames(old: str, new: str, report: str) -> None:
    before, after = config(*old.split(";")), config(*new.split(";"))
    assert "; ".join(difference(before, after, renames=renames_in_file(before, after)).changes) == report


@pytest.mark.parametrize(
    ("before", "after", "renamed"),
    [
        (PRIMARY, HealthCheck(path="/leader", role="primary"), True),
        (PRIMARY, HealthCheck(path="/replica", role="replica"), False),
        (PRIMARY, HealthCheck(path="/primary"), False),
        (HealthCheck(), HealthCheck(interval=1.0), True),
        (HealthCheck(), HealthCheck(host="other.example"), False),
    ],
)
def test_a_pool_continues_only_a_pool_with_its_purpose(before: HealthCheck, after: HealthCheck, renamed: bool) -> None:
    renames = renames_in_file(config(pool("p a1", before)), config(pool("q a1", after)))
    assert renames.pools == ({"p": "q"} if renamed else {})
    assert renames.added == (set() if renamed else {("q", "a")})


_POOLS = st.dictionaries(st.sampled_from("pqr"), st.dictionaries(st.sampled_from("abc"), st.sampled_from("123")))
_CONFIGS = _POOLS.map(lambda pools: config(*(" ".join([n, *map("".join, p.items())]) for n, p in pools.items())))


@given(_CONFIGS, _CONFIGS)
def test_no_two_backends_or_pools_get_the_same_state(old: Config, new: Config) -> None:
    renames = renames_in_file(old, new)
    pairs = [(was, now) for was in servers_of(old) if (now := renames.servers.get(was, was)) in servers_of(new)]
    assert len({now for _, now in pairs}) == len(pairs)
    assert all(was[2] == now[2] and renames.pools.get(was[0], was[0]) == now[0] for was, now in pairs)
    pools = {(was[0], now[0]) for was, now in pairs}
    assert len(dict(pools)) == len({now for _, now in pools}) == len(pools)
