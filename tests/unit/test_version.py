"""Each commit has its own version, which is the same in a clone, an archive and a build. Later commits have higher
versions.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.version import Version

import balancer
from balancer.version import RELEASE

PROJECT = Path(balancer.__file__).parent.parent
NEXT = f"{Version(RELEASE).major + 1}.0.0"


def run(*command: str | Path, folder: Path, **environ: str) -> str:
    """Run a program, and return what it prints."""
    who = {f"GIT_{role}_{what}": "a@b.example" for role in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")}
    done = subprocess.run(
        command,
        cwd=folder,
        env={**os.environ, **who, **environ},
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def version_in(folder: Path) -> Version:
    """Return the version of the package in `folder`."""
    code = "import sys; sys.path.insert(0, sys.argv[1]); import balancer; print(balancer.__version__)"
    return Version(run(sys.executable, "-Bc", code, folder, folder=folder))


def commit(clone: Path, seconds: int) -> None:
    """Commit all files, with this Unix time as the time of the commit."""
    run("git", "add", "-A", folder=clone)
    when = f"@{seconds} +0000"
    run("git", "commit", "-qm", "x", folder=clone, GIT_AUTHOR_DATE=when, GIT_COMMITTER_DATE=when)


def commit_release(clone: Path, number: str = NEXT) -> None:
    run(sys.executable, ".ci/commit-release", number, folder=clone)


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """A clone with one commit, which was made at 2001-09-09 01:46:40."""
    folder = tmp_path / "clone"
    (folder / "balancer").mkdir(parents=True)
    (folder / ".ci").mkdir()
    for name in (
        ".ci/commit-release",
        "CHANGELOG.md",
        "README.md",
        "balancer/__init__.py",
        "balancer/version.py",
        "balancer/extension_guard.py",
        ".gitattributes",
        ".gitignore",
    ):
        shutil.copy(PROJECT / name, folder / name)
    run("git", "init", "-q", folder=folder)
    commit(folder, 1_000_000_000)
    return folder


@pytest.mark.ci
def test_a_later_commit_has_a_higher_version(clone: Path) -> None:
    first = version_in(clone)
    digits = run("git", "rev-parse", "HEAD", folder=clone)[:10]
    assert str(first) == f"{RELEASE}.post20010909014640+g{digits}"
    (clone / "balancer" / "new.py").write_text("x = 1\n")
    commit(clone, 1_000_000_001)
    assert version_in(clone) > first


@pytest.mark.ci
def test_only_the_unchanged_commit_of_a_release_has_its_plain_number(clone: Path) -> None:
    before = version_in(clone)
    commit_release(clone)
    assert str(version_in(clone)) == NEXT
    (clone / "balancer" / "new.py").touch()
    assert str(version_in(clone)).endswith(".changed")
    run("git", "add", "-A", folder=clone)
    run("git", "commit", "-qm", f"Release {NEXT}", folder=clone)
    assert before < Version(NEXT) < version_in(clone)


@pytest.mark.ci
def test_a_release_survives_a_rebase_and_another_subject(clone: Path) -> None:
    commit_release(clone)
    run("git", "commit", "-q", "--amend", "-m", 'Say "hello"', folder=clone)
    run("git", "rebase", "-q", "--force-rebase", "--root", folder=clone, GIT_COMMITTER_DATE="@4000000000 +0000")
    assert str(version_in(clone)) == NEXT


@pytest.mark.ci
def test_a_release_needs_a_higher_number_and_a_clean_clone(clone: Path) -> None:
    for number in (RELEASE, "99.0", "99.01.0"):
        with pytest.raises(AssertionError, match="must have three parts, and be higher"):
            commit_release(clone, number)
    (clone / "forgotten").touch()
    with pytest.raises(AssertionError, match="forgotten"):
        commit_release(clone)
    assert run("git", "diff", folder=clone) == ""


def test_the_version_begins_with_the_latest_release() -> None:
    released = re.findall(r"^## \[([0-9.]+)\]", (PROJECT / "CHANGELOG.md").read_text(encoding="utf-8"), re.MULTILINE)
    assert released[0] == RELEASE


@pytest.mark.ci
@pytest.mark.parametrize("is_release", [False, True])
def test_a_shallow_clone_and_an_archive_have_the_same_version(clone: Path, tmp_path: Path, is_release: bool) -> None:
    (clone / "balancer" / "new.py").write_text("x = 1\n")
    commit(clone, 1_000_000_001)
    if is_release:
        commit_release(clone)
    run("git", "clone", "-q", "--depth=1", f"file://{clone}", "shallow", folder=tmp_path)
    (tmp_path / "archive").mkdir()
    run("git", "archive", "--output=../archive.tar", "HEAD", folder=clone)
    shutil.unpack_archive(tmp_path / "archive.tar", tmp_path / "archive")
    assert version_in(tmp_path / "shallow") == version_in(tmp_path / "archive") == version_in(clone)


@pytest.mark.ci
@pytest.mark.parametrize("name", ["__init__.py", "added.py"])
def test_the_version_shows_uncommitted_changes(clone: Path, name: str) -> None:
    before = version_in(clone)
    with (clone / "balancer" / name).open("a") as file:
        file.write("\nx = 1\n")
    assert str(version_in(clone)).endswith(".changed")
    assert version_in(clone) > before


@pytest.mark.ci
def test_a_copy_without_git_ignores_a_clone_in_a_parent_folder(clone: Path) -> None:
    shutil.copytree(clone / "balancer", clone / "vendored" / "balancer")
    assert str(version_in(clone / "vendored")).endswith("+unknown")


@pytest.mark.ci
def test_a_build_contains_its_own_version_and_nothing_from_an_earlier_build(tmp_path: Path) -> None:
    """Here, no compiler works. So the build must have no compiled parts, although an earlier build left some."""
    pytest.importorskip("setuptools", reason="builds the package")
    clone = tmp_path / "clone"
    run("git", "clone", "-q", "--depth=1", f"file://{PROJECT}", clone, folder=tmp_path)
    compiled = shutil.ignore_patterns("*.so", "__pycache__")
    shutil.copytree(PROJECT / "balancer", clone / "balancer", dirs_exist_ok=True, ignore=compiled)
    shutil.copy(PROJECT / "setup.py", clone)
    for left in ("lib", f"lib.{sys.platform}-x86_64-cpython-{sys.version_info.major}{sys.version_info.minor}"):
        (clone / "build" / left / "balancer").mkdir(parents=True)
        (clone / "build" / left / "balancer" / "old.so").touch()
    built = tmp_path / "built"
    run(
        sys.executable,
        "setup.py",
        "-q",
        "install_lib",
        "--no-compile",
        "--install-dir",
        built,
        folder=clone,
        CC="false",
    )
    assert not list(built.rglob("*.so"))
    module = (built / "balancer/version.py").read_text()
    assert re.search('^COMMIT = "[0-9]+ [0-9a-f]{40} ([0-9]+|changed)"$', module, re.M)
    assert version_in(built) == version_in(clone)
