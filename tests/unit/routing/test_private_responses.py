"""What shared caches are told about a response behind a login."""

import pytest

from balancer.config.model import HeaderEdits, RouteHeaders
from balancer.routing.edits import RouteEdits
from balancer.routing.private_responses import for_private_errors, private_unless_public, with_private_responses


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


@pytest.mark.parametrize(
    ("configured", "control"),
    [("max-age=600", b"max-age=1, private"), ("public, max-age=600", b"max-age=1, private"), ("no-store", b"no-store")],
)
def test_an_error_keeps_its_own_time_and_stays_private(configured: str, control: bytes) -> None:
    headers = RouteHeaders(response=HeaderEdits(set={"Cache-Control": configured}))
    edit = with_private_responses(RouteEdits.of(headers)).edit_response
    assert edit is not None
    assert for_private_errors(edit)(b"\r\nCache-Control: max-age=1") == b"\r\nCache-Control: " + control
