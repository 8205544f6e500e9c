"""Users and roles in the state machine: the rights of users, from which entry on they apply, and their snapshots."""

from hashlib import sha256

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from balancer.cluster.store import users
from balancer.cluster.store.command import (
    Caller,
    RegisterSession,
    Request,
)
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import (
    BAD_NAME,
    INVALID_TOKEN,
    INVALID_USER_CHANGE,
    NO_ROOT_ROLE,
    NO_ROOT_USER,
    PERMISSION_DENIED,
    PERMISSION_NOT_GIVEN,
    PERMISSION_NOT_GRANTED,
    ROLE_EMPTY,
    ROLE_EXISTS,
    ROLE_NOT_FOUND,
    ROLE_NOT_GRANTED,
    TOO_MANY_USERS,
    UNKNOWN_SESSION,
    USER_EMPTY,
    USER_EXISTS,
    USER_NOT_FOUND,
    Refusal,
)
from balancer.cluster.store.requests import LeaseRevokeRequest, PutRequest, RangeRequest
from balancer.cluster.store.requests_of_users import (
    AddUser,
    AuthDisableRequest,
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest,
    AuthUserDeleteRequest,
    AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
    Permission,
    PermissionType,
    SetPassword,
    SetTokenKey,
)
from balancer.cluster.store.sessions import CLIENTS_FROM, SESSIONS_MAX, Sessions
from balancer.cluster.store.snapshot import View
from balancer.cluster.store.users import MEMBER_USER, OWN_USER, Users
from tests.unit.cluster.store.machine import Machine, copy_of

APP = Permission(PermissionType.READWRITE, b"/app/", b"/app0")


class Cluster(Machine):
    """A machine with the users `root` and `app`. `app` may use the keys below /app/."""

    def __init__(self, *, enabled: bool = True) -> None:
        super().__init__()
        for request in (
            AddUser("root", "hash of root"),
            AuthUserGrantRoleRequest("root", "root"),
            AddUser("app", "hash of app"),
            AuthRoleAddRequest("app"),
            AuthRoleGrantPermissionRequest("app", APP),
            AuthUserGrantRoleRequest("app", "app"),
        ):
            self.do(request)
        if enabled:
            self.do(AuthEnableRequest())

    def ask(self, user: str, request: Request, *, login: int = 0, session: int = 0, seq: int = 0) -> object:
        """Return the answer to a user, or raise it."""
        return self.do(request, user=user, login=login, session=session, seq=seq)  # type: ignore[arg-type]


def refused(refusal: Refusal, cluster: Cluster, user: str, request: Request, **command: int) -> None:
    before = cluster.state.users.revision, cluster.state.revision
    with pytest.raises(CoordinationError) as caught:
        cluster.ask(user, request, **command)
    assert (caught.value.code, caught.value.message) == refusal
    assert (cluster.state.users.revision, cluster.state.revision) == before


# ---- rights


def test_a_right_is_valid_from_its_grant_to_its_removal() -> None:
    cluster = Cluster(enabled=False)
    cluster.put(b"/other")
    cluster.do(AuthEnableRequest())
    refused(USER_EMPTY, cluster, "", PutRequest(b"/app/a"))
    refused(PERMISSION_DENIED, cluster, "app", PutRequest(b"/other"))
    refused(PERMISSION_DENIED, cluster, "nobody", PutRequest(b"/app/a"))
    cluster.ask("app", PutRequest(b"/app/a"))
    cluster.ask("root", AuthRoleRevokePermissionRequest("app", b"/app/", b"/app0"))
    refused(PERMISSION_DENIED, cluster, "app", PutRequest(b"/app/a"))
    cluster.ask("root", AuthUserGrantRoleRequest("app", "root"))
    cluster.ask("app", PutRequest(b"/other"))
    cluster.ask("root", AuthDisableRequest())
    cluster.put(b"/other")


def test_an_invalid_request_is_reported_before_missing_rights() -> None:
    cluster = Cluster()
    for user in ("", "app"):
        with pytest.raises(CoordinationError, match="key is not provided"):
            cluster.ask(user, PutRequest())


def test_only_root_can_change_users() -> None:
    cluster = Cluster()
    for request in (AddUser("x"), AuthDisableRequest(), AuthUserDeleteRequest("app"), SetTokenKey(b"key")):
        refused(USER_EMPTY, cluster, "", request)
        refused(PERMISSION_DENIED, cluster, "app", request)
        refused(PERMISSION_DENIED, cluster, OWN_USER, request)


def test_members_and_leaders_need_no_user() -> None:
    cluster = Cluster()
    assert cluster.do(RegisterSession()).session
    refused(USER_EMPTY, cluster, "", RegisterSession(client=True))
    cluster.ask("app", RegisterSession(client=True))
    refused(USER_EMPTY, cluster, "", LeaseRevokeRequest(7))
    with pytest.raises(CoordinationError, match="lease not found"):
        cluster.do(LeaseRevokeRequest(7), decided_term=cluster.term)
    cluster.ask(MEMBER_USER, SetTokenKey(b"key"))
    assert cluster.state.users.token_key == b"key"
    cluster.ask(MEMBER_USER, SetTokenKey(b"other"))
    assert cluster.state.users.token_key == b"key"


def test_the_internal_user_of_the_balancers_can_write_below_its_own_prefix_only() -> None:
    cluster = Cluster()
    cluster.ask(OWN_USER, PutRequest(b"/balancer/nodes/a"))
    for key in (b"/balancer", b"/balancer0", b"/app/a"):
        refused(PERMISSION_DENIED, cluster, OWN_USER, PutRequest(key))
    for name in (OWN_USER, MEMBER_USER):
        refused(BAD_NAME, cluster, "root", AddUser(name))


def test_a_command_authorised_by_an_old_password_is_refused_but_can_be_repeated() -> None:
    """The session must not keep this refusal, because the client repeats the same change after another login."""
    cluster = Cluster()
    login = cluster.state.users.user("app").login  # type: ignore[union-attr]
    session = cluster.ask("app", RegisterSession(client=True), login=login).session  # type: ignore[attr-defined]
    cluster.ask("app", PutRequest(b"/app/a"), login=login, session=session, seq=1)
    cluster.ask("root", SetPassword("app", "another hash"))
    refused(INVALID_TOKEN, cluster, "app", PutRequest(b"/app/b"), login=login, session=session, seq=2)
    assert cluster.ask("app", PutRequest(b"/app/a"), login=login, session=session, seq=1)  # this was applied before
    login = cluster.state.users.user("app").login  # type: ignore[union-attr]
    cluster.ask("app", PutRequest(b"/app/b"), login=login, session=session, seq=2)
    cluster.ask("root", AuthDisableRequest())  # a copy of a refused command must not be applied later
    refused(INVALID_TOKEN, cluster, "app", PutRequest(b"/app/b"), login=login - 1)
    cluster.do(AuthEnableRequest())
    with pytest.raises(CoordinationError) as caught:
        cluster.state.check_caller(Caller("app", None, login - 1), RangeRequest(b"/app/a"))
    assert caught.value.code is Code.UNAUTHENTICATED


# ---- sessions


def test_a_session_belongs_to_its_user() -> None:
    cluster = Cluster()
    cluster.ask("root", AddUser("other"))
    cluster.ask("root", AuthUserGrantRoleRequest("other", "app"))
    session = cluster.ask("app", RegisterSession(client=True)).session  # type: ignore[attr-defined]
    put = PutRequest(b"/app/a", b"1", prev_kv=True)
    answer = cluster.ask("app", put, session=session, seq=1)
    refused(UNKNOWN_SESSION, cluster, "other", put, session=session, seq=1)
    # If this command came from the owner of the session, it would confirm the answer.
    cluster.apply(put, user="other", session=session, seq=5, answered_below=5)  # type: ignore[arg-type]
    assert cluster.ask("app", put, session=session, seq=1) == answer
    cluster.state = copy_of(cluster.state)
    refused(UNKNOWN_SESSION, cluster, "other", put, session=session, seq=1)
    assert cluster.ask("app", put, session=session, seq=1) == answer
    cluster.ask("root", AuthUserDeleteRequest("app"))
    cluster.ask("root", AddUser("app"))
    refused(UNKNOWN_SESSION, cluster, "app", put, session=session, seq=1)


def test_many_sessions_of_a_user_do_not_end_the_sessions_of_other_users() -> None:
    cluster = Cluster()
    first = cluster.ask("root", RegisterSession(client=True)).session  # type: ignore[attr-defined]
    for _ in range(SESSIONS_MAX + 10):
        cluster.ask("app", RegisterSession(client=True))
    cluster.ask("root", PutRequest(b"a"), session=first, seq=1)
    assert len(cluster.state.sessions) == SESSIONS_MAX


# ---- changes


@pytest.mark.parametrize(
    ("request_", "refusal"),
    [
        (AddUser(""), USER_EMPTY),
        (AddUser("a\nb"), BAD_NAME),
        (AddUser("a" * 257), BAD_NAME),
        (AddUser("app"), USER_EXISTS),
        (SetPassword("x"), USER_NOT_FOUND),
        (AuthUserDeleteRequest("x"), USER_NOT_FOUND),
        (AuthUserDeleteRequest("root"), INVALID_USER_CHANGE),
        (AuthUserGrantRoleRequest("x", "app"), USER_NOT_FOUND),
        (AuthUserGrantRoleRequest("app", "x"), ROLE_NOT_FOUND),
        (AuthUserRevokeRoleRequest("root", "root"), INVALID_USER_CHANGE),
        (AuthUserRevokeRoleRequest("app", "x"), ROLE_NOT_GRANTED),
        (AuthRoleAddRequest(""), ROLE_EMPTY),
        (AuthRoleAddRequest("app"), ROLE_EXISTS),
        (AuthRoleDeleteRequest("x"), ROLE_NOT_FOUND),
        (AuthRoleDeleteRequest("root"), INVALID_USER_CHANGE),
        (AuthRoleGrantPermissionRequest("app"), PERMISSION_NOT_GIVEN),
        (AuthRoleGrantPermissionRequest("x", APP), ROLE_NOT_FOUND),
        (AuthRoleGrantPermissionRequest("app", Permission(key=b"b", range_end=b"a")), INVALID_USER_CHANGE),
        (AuthRoleRevokePermissionRequest("x", b"/app/"), ROLE_NOT_FOUND),
        (AuthRoleRevokePermissionRequest("app", b"/app/"), PERMISSION_NOT_GRANTED),
    ],
)
def test_a_refused_change_of_users_has_no_effect(request_: Request, refusal: Refusal) -> None:
    refused(refusal, Cluster(), "root", request_)


def test_users_can_be_enabled_only_if_root_can_manage_them() -> None:
    cluster = Cluster(enabled=False)
    cluster.do(AuthUserRevokeRoleRequest("root", "root"))
    refused(NO_ROOT_ROLE, cluster, "", AuthEnableRequest())
    cluster.do(AuthUserDeleteRequest("root"))
    refused(NO_ROOT_USER, cluster, "", AuthEnableRequest())


def test_the_revision_of_users_increases_as_in_etcd() -> None:
    """Changes without an effect do not count, and neither does enabling users."""
    cluster = Cluster(enabled=False)
    assert cluster.state.users.revision == 7
    cluster.do(AuthUserGrantRoleRequest("app", "app"))
    cluster.do(AuthEnableRequest())
    assert cluster.state.users.revision == 7
    cluster.ask("root", AuthDisableRequest())
    cluster.do(AuthDisableRequest())
    assert cluster.state.users.revision == 8


def test_a_permission_can_be_replaced_and_a_deleted_role_is_taken_from_its_users() -> None:
    cluster = Cluster()
    state = cluster.state.users
    only_read = Permission(PermissionType.READ, b"/app/", b"/app0")
    for permission in (Permission(key=b"/z"), only_read, Permission(key=b"/a")):
        cluster.ask("root", AuthRoleGrantPermissionRequest("app", permission))
    assert state.role("app").permissions == (Permission(key=b"/a"), only_read, Permission(key=b"/z"))  # type: ignore[union-attr]
    refused(PERMISSION_DENIED, cluster, "app", PutRequest(b"/app/a"))
    cluster.ask("root", AuthRoleDeleteRequest("app"))
    assert (state.role_names(), state.user("app").roles) == ((), ())  # type: ignore[union-attr]


def test_space_for_users_is_limited_but_deleting_users_is_always_possible(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(users, "SIZE_MAX", 2000)
    cluster = Cluster()
    refused(TOO_MANY_USERS, cluster, "root", AuthRoleGrantPermissionRequest("app", Permission(key=b"k" * 2000)))
    names = iter(map(str, range(100)))
    with pytest.raises(CoordinationError, match="delete some"):
        while True:
            cluster.ask("root", AddUser(next(names)))
    cluster.ask("root", SetPassword("0", ""))
    cluster.ask("root", AuthUserDeleteRequest("0"))
    cluster.ask("root", AddUser("a"))


# ---- forms of commands, snapshots and hashes


def test_without_users_snapshots_and_hashes_keep_their_stored_form() -> None:
    machine = Machine()
    machine.do(RegisterSession())
    session = machine.do(RegisterSession(client=True)).session
    machine.grant(5)
    for number in range(300):
        put = PutRequest(b"k%d" % (number % 40), b"v" * number, 5 * (number % 2))
        machine.do(put, session=session, seq=number + 1, answered_below=max(number - 3, 0))
    machine.delete(b"k1", b"k2")
    machine.compact(100)
    machine.apply(PutRequest(), session=1, seq=4)
    written = b"".join(View(machine.state).slices())
    # These values come from release 0.1.0.
    assert (len(written), sha256(written).hexdigest()[:16]) == (46820, "b55c8d0774d9e6c6")
    assert machine.state.hash().hex() == "cfc704d4f3085601f8405c144607ca47"


def test_the_stored_users_have_the_same_total_size_after_a_restore() -> None:
    """Otherwise, members would not agree when the space for users is full."""
    cluster = Cluster()
    for change in (
        AddUser("one"),
        AddUser("other"),
        SetPassword("one", "a longer password"),
        AuthRoleAddRequest("readers"),
        AuthRoleGrantPermissionRequest("readers", Permission(key=b"/a", range_end=b"/b")),
        AuthUserGrantRoleRequest("one", "readers"),
        AuthUserGrantRoleRequest("other", "readers"),
        AuthUserDeleteRequest("other"),
        AuthRoleDeleteRequest("readers"),
    ):
        cluster.ask("root", change)
        assert copy_of(cluster.state).users._size == cluster.state.users._size


def test_a_snapshot_keeps_users() -> None:
    cluster = Cluster()
    cluster.ask("app", RegisterSession(client=True))
    cluster.ask(MEMBER_USER, SetTokenKey(b"the key of tokens"))
    again = copy_of(cluster.state)
    assert again.hash() == cluster.state.hash()
    assert again.users.saved([]) == cluster.state.users.saved([])
    cluster.state = again
    cluster.ask("app", PutRequest(b"/app/a"))
    refused(PERMISSION_DENIED, cluster, "app", PutRequest(b"/b"))


def test_the_hash_covers_users_and_the_owners_of_sessions() -> None:
    one, other = Cluster(), Cluster()
    assert one.state.hash() == other.state.hash()
    one.ask("root", SetPassword("app", "x"))
    other.ask("root", SetPassword("app", "y"))
    assert one.state.hash() != other.state.hash()
    one, other = Cluster(), Cluster()
    one.ask("root", RegisterSession(client=True))
    other.ask("app", RegisterSession(client=True))
    assert one.state.hash() != other.state.hash()


NAMES = st.sampled_from(["root", "app", "x"])
KEYS = st.sampled_from([b"/app/a", b"/app/b", b"/z"])
REQUESTS = st.one_of(
    st.builds(PutRequest, KEYS, prev_kv=st.booleans()),
    st.builds(RegisterSession, client=st.just(True)),
    st.builds(AddUser, NAMES),
    st.builds(SetPassword, NAMES, st.just("hash")),
    st.builds(AuthUserDeleteRequest, NAMES),
    st.builds(AuthUserGrantRoleRequest, NAMES, NAMES),
    st.builds(AuthUserRevokeRoleRequest, NAMES, NAMES),
    st.builds(AuthRoleAddRequest, NAMES),
    st.builds(AuthRoleDeleteRequest, NAMES),
    st.builds(AuthRoleGrantPermissionRequest, NAMES, st.builds(Permission, st.sampled_from(PermissionType), KEYS)),
    st.builds(AuthRoleRevokePermissionRequest, NAMES, KEYS),
    st.just(AuthEnableRequest()),
    st.just(AuthDisableRequest()),
)


@given(
    entries=st.lists(st.tuples(st.sampled_from(["", "root", "app", "x"]), REQUESTS), max_size=20),
    moment=st.integers(0, 20),
)
@settings(max_examples=60)
def test_a_member_that_continues_from_a_snapshot_reaches_the_same_state(
    entries: list[tuple[str, Request]], moment: int
) -> None:
    cluster = Cluster()
    follower = cluster.state
    for number, (user, request) in enumerate(entries):
        if number == moment:
            follower = copy_of(cluster.state)
        answer = cluster.apply(request, user=user).result  # type: ignore[arg-type]
        if follower is not cluster.state:
            same = follower.apply(*cluster.entries[-1]).result
            assert repr(same) == repr(answer)
    assert follower.hash() == cluster.state.hash()


def test_users_of_a_new_state_are_disabled() -> None:
    assert (Users().enabled, Users().revision) == (False, 1)


def test_a_password_is_identified_by_the_revision_that_set_it() -> None:
    """Tokens contain this number, so members of all versions must choose the same one."""
    cluster = Cluster(enabled=False)
    known = cluster.state.users
    for request in (AddUser("new", "hash"), SetPassword("new", "other hash")):
        cluster.do(request)
        assert known.is_logged_in("new", known.revision)


def test_users_and_roles_may_fill_2_mib_to_the_last_byte() -> None:
    """Each user, role and permission counts as 128 bytes and its texts. All members must refuse the same change."""
    known = Users()
    for request in (
        AddUser("app", "hash"),
        AuthRoleAddRequest("role"),
        AuthRoleGrantPermissionRequest("role", APP),
        AuthUserGrantRoleRequest("app", "role"),
    ):
        known.change(request)
    used = 4 * 128 + len("app" + "hash" + "role" + "role") + len(APP.key + APP.range_end)
    known.change(SetPassword("app", "hash" + "x" * (2 * 1024 * 1024 - used)))
    with pytest.raises(CoordinationError) as caught:
        known.change(SetPassword("app", "hash" + "x" * (2 * 1024 * 1024 - used + 1)))
    assert (caught.value.code, caught.value.message) == TOO_MANY_USERS


def test_above_the_size_limit_a_user_can_be_changed_only_if_its_entry_does_not_grow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster(enabled=False)
    monkeypatch.setattr(users, "SIZE_MAX", 0)
    cluster.do(SetPassword("app", "HASH OF APP"))
    refused(TOO_MANY_USERS, cluster, "", SetPassword("app", "hash of app!"))


def test_only_a_successful_user_command_is_reported_as_a_change_of_users() -> None:
    machine = Machine()
    assert machine.apply(AddUser("new")).changed_users
    assert not machine.apply(AddUser("new")).changed_users
    assert not machine.apply(PutRequest(b"a")).changed_users
    assert not machine.enter(b"").changed_users


@pytest.mark.parametrize(("owned", "own_ends"), [(99, False), (100, True)])
def test_a_user_with_over_100_sessions_loses_its_own_oldest_session_first(owned: int, own_ends: bool) -> None:
    table = Sessions()
    for place in range(1000):
        table.register(CLIENTS_FROM + place, "app" if place >= 1000 - owned else "other")
    before = set(table.owners())
    assert len(before) == 1000
    table.register(CLIENTS_FROM + 1000, "app")
    ended = (CLIENTS_FROM + 1000 - owned, "app") if own_ends else (CLIENTS_FROM, "other")
    assert before - set(table.owners()) == {ended}


def test_a_caller_with_a_certificate_needs_no_password() -> None:
    cluster, caller = Cluster(), Caller("app")
    cluster.ask(caller.user, PutRequest(b"/app/a"), login=caller.login)
