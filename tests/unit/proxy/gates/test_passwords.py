"""Logins with a password: the checks of hashes, their limits, and the gate that asks for them."""

import asyncio
import base64
import threading
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.config import model
from balancer.config.schema.password_lines import KINDS, kind_of
from balancer.errors import LOGIN_REQUIRED, LOGINS_BUSY, Outcome
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.gates import password_checks, password_hashes
from balancer.proxy.gates.password_checks import PasswordChecks
from balancer.proxy.gates.password_gate import PasswordGate, users_of
from balancer.proxy.gates.password_hashes import is_right

# Hashes of `ab12`, made by htpasswd and openssl.
BCRYPT = b"$2y$04$HxD9drHEn9wfRNSqKF3I2.I7MOjXmk5Tq2Os9hAbBM.44KtuyZY9O"
HASHES = (
    BCRYPT,
    b"$5$RKVOPx0w4WctJl/H$PSjoWP0Vww5JYaogTcBNuhBn7vMbNPqAf6hBPqQmUB4",
    b"$6$rounds=1000$u36a6zkCiyxzAzQG$o.LBwSQ04P9ulVDTg4WerZ47BGaEY3yGJzpukec3qj5ABi4EB1oeQwD1j2jailKJ6nJ0a7sy7GMqJa34s9VPn0",
    b"$y$j9T$F5Jx5fExrKuPp53xLKQ..1$y3qMoYbZ3XhiY..2l2fkE5oGTJX4ZyPtWtG0DNrW8D5",
    b"$apr1$yEt/I5bU$PnCGerpblYFMSNkFp1Tzo0",
    b"$1$e2JI9T3P$2OBVsmHAi.223IJhCXBW.1",
    b"{SHA}glK/iZL/VmIVieo6PDJlgXKxZRo=",
    b"{SSHA}yG+UqQF7WHmgG26cukBbkGQp2BVzYWx0",
    b"{PLAIN}ab12",
    b"VMJkBSJ1G2Xs.",
)


@pytest.mark.parametrize("stored", HASHES, ids=kind_of)
@pytest.mark.parametrize("libcrypt", [True, False])
def test_every_kind_of_hash_is_checked(stored: bytes, libcrypt: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not libcrypt:
        monkeypatch.setattr(password_hashes, "system_crypt", lambda: lambda password, stored: None)
    assert is_right(b"ab12", stored) == (libcrypt or not stored.startswith(b"$y$"))
    assert not any(is_right(wrong, stored) for wrong in (b"", b"ab1", b"AB12", b"ab12\0", b"ab12\0x"))


def test_every_kind_of_hash_has_a_sample() -> None:
    assert {kind_of(stored) for stored in HASHES} == set(KINDS)


def test_long_passwords_are_shortened_as_by_htpasswd() -> None:
    import bcrypt

    stored = bcrypt.hashpw(b"x" * 72, bcrypt.gensalt(4))
    assert is_right(b"x" * 80, stored)


def run(story: Callable[[PasswordChecks], Awaitable[None]]) -> None:
    async def whole() -> None:
        await story(PasswordChecks(asyncio.get_running_loop()))

    asyncio.run(asyncio.wait_for(whole(), 30))


def test_result_is_remembered_without_the_password() -> None:
    async def story(checks: PasswordChecks) -> None:
        for password, right in ((b"ab12", True), (b"wrong-1", False)):
            assert checks.known(b"ann", password, BCRYPT) is None
            check = checks.begin(b"ann", password, BCRYPT, "192.0.2.1")
            assert check is not None
            assert await check is right
            assert checks.known(b"ann", password, BCRYPT) is right
        assert checks.known(b"ann", b"ab12", HASHES[1]) is None
        assert b"ab12" not in repr(checks._results).encode()

    run(story)


class Blocked:
    """Checks that wait until the test continues them. The right password of each user is the user's name."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.go_on = threading.Event()
        self.begun: list[bytes] = []
        monkeypatch.setattr(password_checks, "is_right", self._check)

    def _check(self, password: bytes, stored: bytes) -> bool:
        self.begun.append(password)
        assert self.go_on.wait(20)
        return password == stored


def test_same_password_is_checked_only_once_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    blocked = Blocked(monkeypatch)

    async def story(checks: PasswordChecks) -> None:
        found = [checks.begin(b"ann", b"a", b"a", "192.0.2.1") for _ in range(50)]
        assert found[0] is not None
        assert all(check is found[0] for check in found)
        blocked.go_on.set()
        assert await found[0]
        assert blocked.begun == [b"a"]

    run(story)


def test_password_checks_alternate_between_clients_and_no_client_can_fill_the_queue(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    blocked = Blocked(monkeypatch)
    monkeypatch.setattr(password_checks, "CHECKS_MAX", 5)
    monkeypatch.setattr(password_checks, "CHECKS_PER_CLIENT", 2)

    async def story(checks: PasswordChecks) -> None:
        clients = ["2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8::4", "192.0.2.1", "192.0.2.2"]
        found = [checks.begin(b"ann", b"%d" % number, b"", client) for number, client in enumerate(clients)]
        assert [number for number, check in enumerate(found) if check is None] == [3]
        assert checks.begin(b"ann", b"9", b"", "192.0.2.3") is None
        blocked.go_on.set()
        assert not any([await check for check in found if check is not None])
        assert blocked.begun == [b"0", b"1", b"4", b"5", b"2"]
        assert not checks._under_way
        assert not checks._waiting

    run(story)


def test_all_users_of_an_office_can_wait_for_their_checks() -> None:
    """After a restart, no result is cached, and the sync clients of all users reconnect at once."""

    async def story(checks: PasswordChecks) -> None:
        found = [checks.begin(b"user%d" % number, b"ab12", b"{PLAIN}ab12", "192.0.2.1") for number in range(500)]
        assert sum([await check for check in found if check is not None]) == len(found)

    run(story)


def test_the_number_of_remembered_results_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(password_checks, "WRONG_MAX", 3)

    async def story(checks: PasswordChecks) -> None:
        for password in (b"ab12", *(b"%d" % number for number in range(9))):
            check = checks.begin(b"ann", password, b"{PLAIN}ab12", "")
            assert check is not None
            await check
        assert checks.known(b"ann", b"ab12", b"{PLAIN}ab12")
        assert [checks.known(b"ann", b"%d" % number, b"{PLAIN}ab12") for number in range(5, 9)] == [
            None,
            False,
            False,
            False,
        ]

    run(story)


def test_an_error_in_a_check_affects_only_its_own_request(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(password: bytes, stored: bytes) -> bool:
        raise ImportError("no such package")

    monkeypatch.setattr(password_checks, "is_right", broken)

    async def story(checks: PasswordChecks) -> None:
        for _ in range(2):
            check = checks.begin(b"ann", b"a", b"a", "")
            assert check is not None
            with pytest.raises(ImportError):
                await check

    run(story)


class Request:
    """A request at a password gate."""

    def __init__(self, checks: PasswordChecks, *fields: str) -> None:
        lines = "".join(f"{field}\r\n" for field in fields)
        raw = f"GET / HTTP/1.1\r\nHost: a\r\n{lines}\r\n".encode()
        self.head = parse_request_head(raw, model.ListenerLimits())
        self.user = b""
        self.fields = b""
        self.server = SimpleNamespace(passwords=checks)
        self.client_address = lambda: "192.0.2.1"

    def log_in(self, user: bytes) -> None:
        """Keep the name."""
        self.user = user

    def refusal(self, outcome: Outcome, fields: bytes = b"") -> Outcome:
        """Keep the fields."""
        self.fields = fields
        return outcome


def basic(credentials: str) -> str:
    """The header field of a login."""
    return f"Authorization: Basic {base64.b64encode(credentials.encode()).decode()}"


async def verdict(gate: PasswordGate, request: Any) -> object:
    """Return the final verdict of the gate."""
    found: Any = gate.check(request)
    return await found if isinstance(found, Awaitable) else found


def gate_for(*users: str, realm: str = "Staff") -> PasswordGate:
    """Return a gate for the users in these lines."""
    return PasswordGate(users_of(model.BasicAuth(users=users), {}), realm)


GATE_USERS = ("ann:" + BCRYPT.decode(), "josé:{PLAIN}a:b")


@pytest.mark.parametrize(
    ("fields", "user"),
    [
        ([basic("ann:ab12")], "ann"),
        ([basic("ann:ab12").replace("Basic", "bAsIc")], "ann"),
        ([basic("josé:a:b")], "josé"),
        ([], ""),
        ([basic("ann:ab1")], ""),
        ([basic("Ann:ab12")], ""),
        ([basic("eve:ab12")], ""),
        ([basic("ann")], ""),
        ([basic(f"ann:{'x' * 513}")], ""),
        ([basic(":ab12")], ""),
        (["Authorization: Basic %%%"], ""),
        (["Authorization: Bearer YW5uOmFiMTI="], ""),
        ([basic("ann:ab12"), basic("root:x")], ""),
    ],
)
def test_only_the_right_password_lets_a_user_in(fields: list[str], user: str) -> None:
    async def story(checks: PasswordChecks) -> None:
        for _ in range(2):  # the second time, the result comes from memory
            request = Request(checks, *fields)
            assert await verdict(gate_for(*GATE_USERS), request) is (None if user else LOGIN_REQUIRED)
            assert request.user.decode() == user

    run(story)


def test_the_check_of_an_unknown_user_takes_as_long_as_that_of_a_known_user(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[bytes] = []

    def check(password: bytes, stored: bytes) -> bool:
        checked.append(stored)
        return True

    monkeypatch.setattr(password_checks, "is_right", check)

    async def story(checks: PasswordChecks) -> None:
        assert await verdict(gate_for(*GATE_USERS), Request(checks, basic("eve:ab12"))) is LOGIN_REQUIRED
        assert kind_of(checked[0]) == "bcrypt"
        assert checked[0][:29] == BCRYPT[:29]  # the cost and the salt
        assert checked[0] != BCRYPT
        # Another unknown name with the same password must take as long. Otherwise, the time would reveal unknown names.
        assert await verdict(gate_for(*GATE_USERS), Request(checks, basic("joe:ab12"))) is LOGIN_REQUIRED
        assert len(checked) == 2

    run(story)


def test_the_password_prompt_names_the_realm() -> None:
    async def story(checks: PasswordChecks) -> None:
        request = Request(checks)
        await verdict(gate_for(*GATE_USERS, realm='The "old" \\ part'), request)
        assert request.fields == (b'WWW-Authenticate: Basic realm="The \\"old\\" \\\\ part", charset="UTF-8"\r\n')

    run(story)


def test_too_many_checks_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(password_checks, "CHECKS_MAX", 0)

    async def story(checks: PasswordChecks) -> None:
        assert await verdict(gate_for(*GATE_USERS), Request(checks, basic("ann:ab12"))) is LOGINS_BUSY

    run(story)
