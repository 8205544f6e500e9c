"""What shared caches are told about a response behind a login."""

import pytest

from balancer.routing.private_responses import private_unless_public


@pytest.mark.parametrize(
    ("fields", "control"),
    [
        ([], "private"),
        (["cache-control: Max-Age=60", "Cache-Control: s-maxage=9"], "max-age=60, private"),
        (['Cache-Control: private="Set-Cookie"'], "private"),
        (['Cache-Control: no-cache="a, public, b"'], 'no-cache="a, public, b", private'),
        (["Cache-Control: no-store", "CDN-Cache-Control: max-age=9"], "no-store"),
        (["X-Accel-Expires: 9", "Surrogate-Control: max-age=9"], "private"),
        (["Cache-Control: public, private"], "private"),
        (["Cache-Control: s-maxage=9, Public"], "s-maxage=9, Public"),
    ],
)
def test_only_public_lets_caches_share_it(fields: list[str], control: str) -> None:
    lines = "".join(f"\r\n{field}" for field in ("A: public", *fields))
    assert private_unless_public(lines.encode()).decode() == f"\r\nA: public\r\nCache-Control: {control}"
