"""Which file belongs to a path. The tests use a real folder."""

import os
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from balancer.proxy.files.disk import file_lookup as module
from balancer.proxy.files.disk.file_lookup import Fact, Found, Look, Lookup, Nothing, Script
from balancer.proxy.files.disk.private_files import PrivateFiles
from balancer.proxy.files.disk.stored_file import HASHED_MAX, IN_MEMORY_MAX
from tests.support.running.kernel_cache import KERNEL_CACHE, close, described
from tests.support.running.rows import failing
from tests.support.running.users import KNOWN_OWNER


@pytest.fixture(autouse=True, params=["thread", pytest.param("kernel", marks=KERNEL_CACHE)])
def way(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """With "kernel", tests get the result of the event loop if it has one. test_disks.py says when it must."""
    in_thread = Lookup.find

    def again_from_cache(lookup: Lookup, path: bytes) -> Look:
        first, second = in_thread(lookup, path), lookup.find_cached(path, PrivateFiles())
        if second is None:
            return first
        close(first)
        assert described(second) == described(first)
        return second

    if request.param == "kernel":
        monkeypatch.setattr("balancer.proxy.files.disk.disks._ATIME_LASTS", -1)  # the files are too new to have one
        monkeypatch.setattr(Lookup, "find", again_from_cache)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    root = tmp_path / "site"
    for name in ("docs", "bare", ".well-known/acme", ".well-knownx", ".git", "app"):
        (root / name).mkdir(parents=True)
    for name in ("index.html", "a.txt", "docs/index.html", ".env", ".git/config", ".well-known/acme/token"):
        (root / name).write_text(name)
    for name in (
        "wp.php",
        "wp.php~",
        "wp.PHP",
        "wp.php.bak",
        "wp.php.gz",
        "wp.php.ucf-old",
        "old.phtml",
        "app/index.php",
        "a.php.txt",
    ):
        (root / name).write_text("<?php secret")
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside" / "b.txt").write_text("outside")
    (root / "out").symlink_to("../outside")
    (root / "out.txt").symlink_to("../outside/b.txt")
    (root / "in.txt").symlink_to("docs/index.html")
    (root / "loop").symlink_to("loop")
    os.mkfifo(root / "pipe")
    return root


def changed(looks: Sequence[Sequence[Fact]]) -> Sequence[int]:
    return module.changed(looks, PrivateFiles())


def find(root: Path, path: str, *, scripts: bool = False) -> Look:
    return Lookup(str(root), ["index.php", "index.html"], scripts=scripts).find(os.fsencode(path))


@pytest.mark.parametrize(
    ("path", "content"),
    [
        ("/a.txt", b"a.txt"),
        ("/", b"index.html"),
        ("/docs/", b"docs/index.html"),
        ("/in.txt", b"docs/index.html"),
        ("/.well-known/acme/token", b".well-known/acme/token"),
        ("/a.php.txt", b"<?php secret"),
    ],
)
def test_files_are_found(root: Path, path: str, content: bytes) -> None:
    result = find(root, path).result
    assert isinstance(result, Found)
    assert result.file.content == content


def test_files_that_must_not_be_sent_are_reported_as_missing(root: Path) -> None:
    def check(path: str) -> None:
        assert find(root, path).result is Nothing.MISSING

    rows = [
        *(
            "/none",
            "/none/none",
            "/a.txt/",
            "/a.txt/b",
            "*",
            "a.txt",
            "/pipe",
            "/loop",
            "/" + "x" * 5000,
            "/a\n",
        ),
        *("/.env", "/.git", "/.git/config", "/docs/.x", "/.well-known/.x", "/.well-knownx"),
        *("/out", "/out/", "/out/b.txt", "/out.txt"),
        *("/wp.php", "/wp.php~", "/wp.PHP", "/wp.php.bak", "/wp.php.gz", "/wp.php.ucf-old", "/old.phtml", "/wp.php/x"),
    ]
    assert failing(check, rows) == []


@pytest.mark.parametrize(
    ("path", "result"),
    [
        ("/wp.php", Script(b"/wp.php", b"")),
        ("/wp.php/a/b.php", Script(b"/wp.php", b"/a/b.php")),
        ("/app/", Script(b"/app/index.php", b"")),
        ("/app", Nothing.FOLDER),
        ("/none.php", Nothing.MISSING),
        ("/wp.PHP", Nothing.MISSING),
        ("/wp.php~", Nothing.MISSING),
        ("/old.phtml", Nothing.MISSING),
    ],
)
def test_scripts_are_run_and_never_sent(root: Path, path: str, result: object) -> None:
    assert find(root, path, scripts=True).result == result


def test_a_hidden_name_may_only_follow_a_script(tmp_path: Path) -> None:
    hidden = (".a/b.php", ".php", "folder.php/.env", "folder.php/.b.php")
    for name in ("dav.php", *hidden):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    assert find(tmp_path, "/dav.php/a/.git", scripts=True).result == Script(b"/dav.php", b"/a/.git")
    assert find(tmp_path, "/dav.php/a/.git", scripts=False).result is Nothing.MISSING
    for name in (*hidden, "dav.php/..", "none.php"):
        for path in (f"/{name}", f"/{name}/.x"):
            assert find(tmp_path, path, scripts=True).result is Nothing.MISSING, path


def give(*paths: Path) -> None:
    """Give files and links an owner who is not root."""
    if os.geteuid() == 0:
        for path in paths:
            os.lchown(path, 1234, -1)


@KNOWN_OWNER
@pytest.mark.parametrize(
    ("path", "result"),
    [
        ("/media/photo.txt", b"photo"),
        ("/media/", b"index"),
        ("/chain/photo.txt", b"photo"),  # a link that leads to a link
        ("/photo", b"photo"),
        ("/page/", b"index"),  # the index file is a link
        ("/run.php", Script(b"/run.php", b"")),
        ("/media/run.php/x", Script(b"/media/run.php", b"/x")),
        ("/system/passwd", Nothing.MISSING),
        ("/system.txt", Nothing.MISSING),
        ("/system.php", Nothing.MISSING),
        ("/through", Nothing.MISSING),  # a link to a link of another owner
        ("/foreign/", Nothing.FORBIDDEN),
    ],
)
def test_a_symbolic_link_may_leave_the_folder_only_if_the_owner_rule_allows_it(
    root: Path, path: str, result: object
) -> None:
    shared = root.parent / "shared"
    for folder in (shared, root / "page", root / "foreign"):
        folder.mkdir()
    for name, text in {"photo.txt": "photo", "index.html": "index", "run.php": "<?php"}.items():
        (shared / name).write_text(text)
    links = {
        "media": "../shared",
        "chain": "media",
        "photo": "../shared/photo.txt",
        "page/index.html": "../../shared/index.html",
        "run.php": "../shared/run.php",
        "system": "/etc",
        "system.txt": "/etc/passwd",
        "system.php": "/etc/passwd",
        "through": "../shared/passwd",
        "../shared/passwd": "/etc/passwd",
        "foreign/index.html": "/etc/passwd",
    }
    for name, target in links.items():
        (root / name).symlink_to(target)
    give(shared, *shared.iterdir(), *(root / name for name in links))

    def look(*, by_owner: bool) -> Look:
        lookup = Lookup(str(root), ["index.html"], scripts=True, by_owner=by_owner)
        return lookup.find(path.encode())

    found = look(by_owner=True)
    assert (found.result.file.content if isinstance(found.result, Found) else found.result) == result
    assert ("`links: owner` does not allow it: the link" in found.problem) == isinstance(result, Nothing)
    closed = look(by_owner=False)
    assert isinstance(closed.result, Nothing)
    assert "`links: owner`" in closed.problem
    # A link can get another owner, which changes nothing at its target.
    assert changed([closed.facts]) == [0]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make links for root")
def test_root_can_link_to_files_of_every_user(root: Path) -> None:
    give(root.parent / "outside" / "b.txt", root.parent / "outside")
    result = Lookup(str(root), [], scripts=False, by_owner=True).find(b"/out/b.txt").result
    assert isinstance(result, Found)


@KNOWN_OWNER
def test_a_precompressed_file_can_be_a_link(root: Path) -> None:
    (root / "a.txt.gz").symlink_to("../outside/b.txt")
    codings = [
        list(result.compressed)
        for by_owner in (False, True)
        if isinstance(result := Lookup(str(root), [], scripts=False, by_owner=by_owner).find(b"/a.txt").result, Found)
    ]
    assert codings == [[], [b"gzip"]]


def test_folders_with_and_without_an_index_have_different_results(root: Path) -> None:
    results = [find(root, path).result for path in ("", "/docs", "/bare", "/bare/", "/app", "/app/")]
    assert results == [
        Nothing.FOLDER,
        Nothing.FOLDER,
        Nothing.BARE_FOLDER,
        Nothing.FORBIDDEN,
        Nothing.BARE_FOLDER,  # the script is not run, so it is no index
        Nothing.FORBIDDEN,
    ]


def test_paths_can_leave_out_the_extension(root: Path) -> None:
    (root / "docs.html").write_text("the page")  # this page is preferred to the folder with the same name
    lookup = Lookup(str(root), ["index.html"], ".html", scripts=False)
    contents = [each.result.file.content for path in (b"/docs", b"/docs/", b"/a.txt") if (each := lookup.find(path))]  # type: ignore[union-attr]
    assert contents == [b"the page", b"docs/index.html", b"a.txt"]
    assert Lookup(str(root), [], ".php", scripts=True).find(b"/wp").result == Script(b"/wp.php", b"")
    missing = lookup.find(b"/news")
    assert (missing.result, missing.covered) == (Nothing.MISSING, b"/news")
    (root / "news.html").write_text("news")
    assert changed([missing.facts]) == [0]


def test_the_folder_for_well_known_files_is_served_like_any_other_folder(root: Path) -> None:
    results = [find(root, path).result for path in ("/.well-known", "/.well-known/")]
    assert results == [Nothing.BARE_FOLDER, Nothing.FORBIDDEN]


def test_all_paths_below_a_missing_folder_have_the_same_result(root: Path) -> None:
    assert find(root, "/docs/none/a/b").covered == b"/docs/none"


def test_a_large_file_stays_open_and_a_small_file_does_not(root: Path) -> None:
    before = len(os.listdir("/proc/self/fd"))
    (root / "large").write_bytes(bytes(IN_MEMORY_MAX + 1))
    large, small = find(root, "/large").result, find(root, "/a.txt").result
    assert isinstance(large, Found)
    assert isinstance(small, Found)
    assert (large.file.content, small.file.descriptor) == (None, -1)
    assert len(os.listdir("/proc/self/fd")) == before + 1
    os.close(large.file.descriptor)


@pytest.mark.parametrize(("seconds", "is_sent"), [(1000.5, True), (1000.0, True), (1000.25, False), (999.0, False)])
def test_a_precompressed_file_is_sent_only_if_it_is_not_older_than_the_original(
    root: Path, seconds: float, *, is_sent: bool
) -> None:
    (root / "a.txt.gz").write_bytes(bytes(IN_MEMORY_MAX + 1))
    os.utime(root / "a.txt", (0, 1000.5))
    os.utime(root / "a.txt.gz", (0, seconds))
    before = len(os.listdir("/proc/self/fd"))
    found = find(root, "/a.txt")
    assert isinstance(found.result, Found)
    assert bool(found.result.compressed) == is_sent
    assert ("/a.txt.gz is older" in found.problem) == (not is_sent)
    assert len(os.listdir("/proc/self/fd")) == before + is_sent
    for form in found.result.compressed.values():
        os.close(form.descriptor)
    os.utime(root / "a.txt.gz", (0, 2000))
    assert changed([found.facts]) == [0]


@pytest.mark.parametrize(
    ("name", "content", "charset"),
    [
        ("a.html", "<p>ü", True),
        ("a.html", '<meta charset="UTF-8">', True),
        ("a.html", "<!-- <meta charset=latin1> --> <p>", True),
        ("a.html", b"<p>\xfc", False),
        ("a.txt", b"caf\xe9", False),
        ("a.html", "<meta charset=iso-2022-jp>", False),
        ("a.html", '<META HTTP-EQUIV="Content-Type" CONTENT="text/html; charset=windows-1251">', False),
        ("a.xml", '<?xml version="1.0" encoding="ISO-8859-1"?>', False),
        ("a.html", "ü" * IN_MEMORY_MAX, True),
        ("a.html", b"<p>\xfc" + bytes(IN_MEMORY_MAX), False),
    ],
)
def test_text_is_labelled_as_utf_8_only_if_this_charset_is_correct(
    root: Path, name: str, content: str | bytes, *, charset: bool
) -> None:
    (root / name).write_bytes(content.encode() if isinstance(content, str) else content)
    found = find(root, f"/{name}").result
    assert isinstance(found, Found)
    assert (b"; charset=utf-8" in found.media_type) == charset
    if found.file.descriptor >= 0:
        os.close(found.file.descriptor)


@pytest.mark.parametrize("size", [100, IN_MEMORY_MAX + 5, HASHED_MAX + 5])
def test_versions_with_the_same_size_and_date_have_different_tags(root: Path, size: int) -> None:
    """Nix and other tools give all files the same date."""
    tags = []
    for name, text in {"one": b"a", "two": b"b", "copy": b"a"}.items():
        (root / name).write_bytes(bytes(size - 1) + text)
        os.utime(root / name, (1, 1))
        found = find(root, f"/{name}").result
        assert isinstance(found, Found)
        assert (found.file.reliable, found.file.date_line) == (False, b"")
        tags.append(found.file.etag)
        if found.file.descriptor >= 0:
            os.close(found.file.descriptor)
    assert tags[0] == tags[2] != tags[1]


@pytest.mark.parametrize(
    "change",
    [
        "write a.txt",
        "remove a.txt",
        "write a.txt.gz",
        "write bare/index.html",
        "write none",
        "write docs/index.php",
        "link in.txt",
    ],
)
def test_each_change_is_noticed(root: Path, change: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock is three seconds ahead, because files that changed in the last two seconds are always checked again."""
    now = time.time_ns() + 3_000_000_000
    monkeypatch.setattr(time, "time_ns", lambda: now)
    paths = {"a.txt": "/a.txt", "a.txt.gz": "/a.txt", "bare/index.html": "/bare/", "none": "/none/x"}
    paths |= {"docs/index.php": "/docs/", "in.txt": "/in.txt"}
    action, name = change.split()
    os.utime(root, (1, 1))  # otherwise a change in the same tick of the clock would leave its times as they are
    looks = [find(root, path, scripts=True).facts for path in ("/index.html", paths[name])]
    assert changed(looks) == []
    if action == "write":
        (root / name).write_text("<?php")
    else:
        (root / name).unlink()
    if action == "link":
        (root / name).symlink_to("a.txt")
    assert changed(looks) == ([0, 1] if name in ("a.txt.gz", "none") or action in ("remove", "link") else [1])


def test_a_recently_changed_file_is_checked_again(root: Path) -> None:
    """After a second change at the same moment, the file could have the same time and size."""
    assert changed([find(root, "/a.txt").facts]) == [0]


def test_a_missing_folder_is_a_problem_and_a_missing_file_is_not(root: Path) -> None:
    assert find(root, "/none").problem == ""
    for path in ("/", "/a.txt", "/docs/index.html"):
        look = find(root / "gone", path)
        assert (look.result, look.problem) == (Nothing.MISSING, f"the folder {root}/gone (`root`) does not exist")
        assert changed([look.facts]) == [0]
