"""How replaced TLS files come into use, from one check of the files to the next."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from balancer.admin.changes import ReloadResult, TransientRefusal
from balancer.config.model import (
    BasicAuth,
    Bind,
    Certificate,
    Config,
    ErrorPages,
    Listener,
    ListenerTls,
    Oidc,
    Provider,
    RespondAction,
    Route,
)
from balancer.daemon.loading.file_contents import FileContents, read_replaced
from balancer.daemon.loading.file_states import FileState, Look
from balancer.daemon.loading.tls_files import Purpose, TlsFiles
from balancer.daemon.reloading import replaced_files
from balancer.daemon.reloading.replaced_files import LASTS, ReplacedFiles
from tests.support.network.certificates import authority, issued

CONFIG = Config(
    listeners=(
        Listener(
            name="web",
            bind=(Bind(),),
            tls=ListenerTls(certificates=(Certificate(cert="a", key="a.key"), Certificate(cert="b", key="b.key"))),
        ),
    ),
    routes=(),
    pools=(),
)
OLD: Look = FileState(1, 0, 0, 1)
NEW: Look = FileState(2, 0, 0, 1)


@dataclass
class Scene:
    """Files on a fake disk. `disk` has their contents, `looks` has the state that a check finds, and `unfit` has the
    reasons why some of them cannot be used.
    """

    disk: dict[str, bytes] = field(default_factory=lambda: dict.fromkeys(("a", "a.key", "b", "b.key"), b"old"))
    unfit: dict[str, str] = field(default_factory=dict)
    looks: dict[str, Look] = field(default_factory=lambda: dict.fromkeys(("a", "a.key", "b", "b.key"), OLD))
    asked: list[list[str]] = field(default_factory=list)
    taken: list[dict[str, bytes]] = field(default_factory=list)
    refusal: str = ""
    worth_another_try: bool = False

    def __post_init__(self) -> None:
        self.generation = SimpleNamespace(config=CONFIG, files=dict(self.disk))
        self.watch = ReplacedFiles(self, self.read)

    async def read(self, files: Sequence[TlsFiles | str]) -> FileContents:
        wanted = [one for one in files if isinstance(one, TlsFiles)]
        self.asked.append([one.certificates for one in wanted])
        bad = [one for one in wanted if one.certificates in self.unfit]
        paths = [path for one in wanted if one not in bad for path in one.paths]
        return FileContents(
            {path: self.disk[path] for path in paths}, tuple(self.unfit[one.certificates] for one in bad)
        )

    async def reapply(self, replaced: Mapping[str, bytes]) -> ReloadResult:
        self.taken.append(dict(replaced))
        if self.refusal:
            kind = TransientRefusal if self.worth_another_try else ReloadResult
            return kind(False, 1, [], [self.refusal])
        self.generation.files |= replaced
        return ReloadResult(True, 2, ["changed"], [])

    def replace(self, *paths: str) -> None:
        for path in paths:
            self.disk[path] = b"new"
            self.looks[path] = NEW

    def look(self, times: int = 1) -> None:
        for _ in range(times):
            asyncio.run(self.watch.looked(dict(self.looks)))


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The monotonic clock, which a test can change. The wall clock shows a time long after every file was written."""
    now = [1000.0]
    monkeypatch.setattr(replaced_files, "monotonic", lambda: now[0])
    monkeypatch.setattr(replaced_files, "wall", lambda: 1e9)
    return now


def test_unchanged_files_are_not_read_again(clock: list[float]) -> None:
    it = Scene()
    it.look(5)
    assert it.asked == []


def test_replaced_files_are_read_together_once_two_checks_see_the_same_state(clock: list[float]) -> None:
    it = Scene()
    it.look()
    it.replace("a", "a.key")
    it.look()
    assert it.asked == []
    it.look(3)
    assert it.asked == [["a"]]
    assert it.taken == [{"a": b"new", "a.key": b"new"}]


def test_files_with_the_same_contents_change_nothing(clock: list[float]) -> None:
    it = Scene()
    it.look()
    it.looks["a"] = NEW
    it.look(3)
    assert (it.asked, it.taken) == ([["a"]], [])


def test_a_file_that_was_replaced_while_the_daemon_started_is_noticed(clock: list[float]) -> None:
    it = Scene()
    it.replace("b", "b.key")
    it.looks |= dict.fromkeys(("b", "b.key"), FileState(3, 0, int(999_999_999 * 1e9), 1))
    it.look(2)
    assert it.taken == [{"b": b"new", "b.key": b"new"}]


def test_a_key_that_does_not_match_is_logged_and_tried_again_after_a_change(clock: list[float]) -> None:
    it = Scene()
    it.look()
    it.unfit["a"] = "a.key is not the key of a"
    it.replace("a")
    with capture_logs() as logged:
        it.look(3)
        assert (logged, it.watch.problems()) == ([], [])
        clock[0] += LASTS
        it.look(3)
        assert [line["problem"] for line in logged] == ["a.key is not the key of a"]
        assert [each.text for each in it.watch.problems()] == ["a.key is not the key of a"]
        it.replace("b", "b.key")
        it.look(3)
        assert it.asked == [["a"], ["a", "b"]], "what did not fit may fit by now"
        assert [each.text for each in it.watch.problems()] == ["a.key is not the key of a"]
        del it.unfit["a"]
        it.replace("a.key")
        it.look(3)
        assert it.watch.problems() == []
        assert len(logged) == 1
    assert it.generation.files == dict.fromkeys(it.disk, b"new")


@pytest.mark.parametrize("again", [True, False])
def test_refused_files_are_tried_again_only_after_an_error_of_a_worker(clock: list[float], again: bool) -> None:
    it = Scene()
    it.look()
    it.replace("a", "a.key")
    it.refusal, it.worth_another_try = "worker 0 ended; try again", again
    it.look(2)
    it.refusal = ""
    it.look(3)
    assert len(it.taken) == (2 if again else 1)
    assert (it.generation.files["a"] == b"new") is again


# ---- which contents fit together


def files_of(folder: str, *pairs: tuple[str, str]) -> list[TlsFiles]:
    return [TlsFiles("listener web", Purpose.SERVER, f"{folder}/{cert}", f"{folder}/{key}") for cert, key in pairs]


def test_a_replaced_certificate_is_used_only_with_a_matching_key(tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("files")
    one, two = issued("one.test"), issued("two.test")
    for name, content in {"one": one.cert, "one.key": one.key, "two": two.cert, "ca": authority().cert}.items():
        (folder / name).write_bytes(content)
    wanted = files_of(str(folder), ("one", "one.key"), ("two", "one.key"), ("two", "gone.key"))
    wanted.append(TlsFiles("listener web", Purpose.CLIENT_CA, f"{folder}/ca"))
    answer = read_replaced(wanted[:1] + wanted[3:])
    assert set(answer.files) == {f"{folder}/{name}" for name in ("one", "one.key", "ca")}
    assert answer.problems == ()
    answer = read_replaced(wanted)
    assert answer.files == {f"{folder}/ca": authority().cert}, "a key of several certificates is replaced with all"
    assert answer.problems == (
        f"{folder}/gone.key cannot be read: No such file or directory",
        f"{folder}/one.key is not the key of the certificate in {folder}/two",
    )


def test_an_emptied_page_stays_in_use_but_an_emptied_password_file_applies(clock: list[float], tmp_path: Path) -> None:
    page, users = tmp_path / "page.html", tmp_path / "users"
    page.touch()
    users.touch()
    pages, login = ErrorPages(pages={"502": str(page)}), BasicAuth(file=str(users))
    route = Route(name="a", action=RespondAction(), error_pages=pages, basic_auth=login)
    it = Scene(disk=dict.fromkeys((str(page), str(users)), b"old"), looks=dict.fromkeys((str(page), str(users)), OLD))
    it.generation.config = Config(listeners=(), routes=(route,), pools=())
    it.watch = ReplacedFiles(it, partial(asyncio.to_thread, read_replaced))
    it.look()
    it.replace(str(page), str(users))
    it.look(2)
    assert it.taken == [{str(users): b""}]
    page.write_text("new")
    it.looks[str(page)] = FileState(3, 0, 0, 3)
    it.look(2)
    assert it.taken[1:] == [{str(page): b"new"}]


def test_the_secret_of_a_login_is_replaced_only_by_a_usable_one(clock: list[float], tmp_path: Path) -> None:
    path = tmp_path / "secret"
    login = Oidc(provider=Provider(issuer="a"), secret_file=str(path))
    it = Scene(disk={str(path): b"old"}, looks={str(path): OLD})
    it.generation.config = Config(listeners=(), routes=(Route(name="a", action=RespondAction(), oidc=login),), pools=())
    it.watch = ReplacedFiles(it, partial(asyncio.to_thread, read_replaced))
    it.look()
    for size in (5, 32):
        path.write_text("s" * size)
        it.looks[str(path)] = FileState(1, 0, 0, size)
        it.look(2)
    assert it.taken == [{str(path): b"s" * 32}]
