"""Tokens: who can use them, for how long, and at which members."""

import pytest

from balancer.cluster.api import tokens
from balancer.cluster.api.tokens import LIFETIME, Tokens, is_ahead
from balancer.cluster.peers.clocks import Moment
from balancer.cluster.store.command import Caller
from balancer.cluster.store.requests_of_users import (
    AddUser,
    AuthDisableRequest,
    AuthEnableRequest,
    AuthUserDeleteRequest,
    AuthUserGrantRoleRequest,
    SetPassword,
    SetTokenKey,
)
from balancer.cluster.store.users import User, Users


class Clock:
    def __init__(self, now: float) -> None:
        self.now = now

    def __call__(self) -> float:
        return self.now


class Member:
    """The tokens at one member. Its two clocks run together."""

    def __init__(self, wall: float = 1_000_000.0) -> None:
        self.clock, self.wall = Clock(5.0), Clock(wall)
        self.tokens = Tokens(self.clock, self.wall)

    def wait(self, seconds: float) -> None:
        self.clock.now += seconds
        self.wall.now += seconds


def some_users() -> Users:
    users = Users()
    for request in (AddUser("root"), AuthUserGrantRoleRequest("root", "root"), AddUser("app"), AuthEnableRequest()):
        users.change(request)
    users.change(SetTokenKey(b"k" * 32))
    return users


def app(users: Users) -> User:
    user = users.user("app")
    assert user is not None
    return user


def caller(users: Users) -> Caller:
    return Caller("app", None, app(users).login)


def test_a_token_lives_for_five_minutes_after_its_last_use_at_a_member() -> None:
    users, here, there = some_users(), Member(), Member()
    token = here.tokens.issue(users, app(users), 7)
    for _ in range(3):
        for member in (here, there):
            member.wait(LIFETIME - 1)
            assert member.tokens.caller(token, users) == caller(users)
    for member in (here, there):
        member.wait(LIFETIME + 1)
        assert member.tokens.caller(token, users) is None
        assert member.tokens.caller(token, users) is None


def test_another_member_accepts_only_a_token_that_was_issued_recently() -> None:
    users, here, there = some_users(), Member(), Member()
    token = here.tokens.issue(users, app(users), 7)
    there.wait(LIFETIME + 1)
    assert there.tokens.caller(token, users) is None


@pytest.mark.parametrize("apart", [-1e6, LIFETIME + 1, 1e8])
@pytest.mark.parametrize("age", [LIFETIME - 1, LIFETIME + 1])
def test_wall_clocks_do_not_count_between_members_that_have_met(apart: float, age: float) -> None:
    users, here, there = some_users(), Member(), Member(wall=1_000_000.0 - apart)
    here.tokens.clocks.own, there.clock.now = 1, 9000.0
    there.tokens.clocks.learn(Moment(1, here.clock()), there.clock())
    token = here.tokens.issue(users, app(users), 7)
    there.wait(age)
    assert (there.tokens.caller(token, users) is not None) is (age < LIFETIME)


def test_the_date_stands_in_for_an_unknown_issuer() -> None:
    users, here = some_users(), Member(wall=1_000_000.0)
    token = here.tokens.issue(users, app(users), 7)
    for apart, accepted in ((-LIFETIME - 1, False), (-LIFETIME + 1, True), (LIFETIME - 1, True), (LIFETIME + 1, False)):
        assert (Member(wall=1_000_000.0 + apart).tokens.caller(token, users) is not None) is accepted


def test_a_token_ends_when_its_password_or_user_or_the_signing_key_changes() -> None:
    for request in (SetPassword("app", "new"), AuthUserDeleteRequest("app"), AuthDisableRequest()):
        users, member = some_users(), Member()
        token = member.tokens.issue(users, app(users), 7)
        users.change(request)
        assert member.tokens.caller(token, users) is None
        assert Member().tokens.caller(token, users) is None
    users.change(AuthEnableRequest())
    users.change(SetTokenKey(b"o" * 32))
    assert member.tokens.caller(token, users) is None


def test_a_new_user_does_not_get_the_tokens_of_an_earlier_user_of_the_same_name() -> None:
    users, member = some_users(), Member()
    token = member.tokens.issue(users, app(users), 7)
    users.change(AuthUserDeleteRequest("app"))
    users.change(AddUser("app"))
    assert member.tokens.caller(token, users) is None


def test_changed_and_invented_tokens_are_refused() -> None:
    users, member = some_users(), Member()
    token = member.tokens.issue(users, app(users), 7)
    text, _, signature = token.partition(".")
    other = Tokens(member.clock, member.wall)
    forged = Users()
    forged.restore(users.saved([]))
    forged.token_key = b"guessed"
    invented = other.issue(forged, app(users), 7)
    changed = (f"{text}.", text, f"{text}=.{signature}", f"{text}.{signature[:-1]}", f"{text[:-2]}zz.{signature}")
    for attempt in ("", ".", "a.b", "ä.ö", "x" * 100_000, invented, f"{token}x", *changed):
        assert Member().tokens.caller(attempt, users) is None, attempt
    users.token_key = b""
    assert member.tokens.caller(invented, users) is None


def test_a_token_with_a_higher_index_shows_that_a_member_lags_behind() -> None:
    users = some_users()
    token = Member().tokens.issue(users, app(users), 7)
    assert [is_ahead(token, index) for index in (6, 7, 8)] == [True, False, False]
    assert not is_ahead("nothing", 0)


def test_a_member_remembers_a_limited_number_of_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "SEEN_MAX", 3)
    users, member = some_users(), Member()
    made = []
    for _ in range(5):
        made.append(member.tokens.issue(users, app(users), 7))
        member.wait(100)
    assert len(member.tokens._seen) == 3
    # The first token was issued 500 s ago, so the member has forgotten it.
    assert [member.tokens.caller(token, users) is not None for token in made] == [False, False, True, True, True]
