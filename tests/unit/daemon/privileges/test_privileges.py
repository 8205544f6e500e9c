"""Limits and accounts."""

import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from balancer.daemon.privileges.descriptor_limit import raise_descriptor_limit
from balancer.daemon.privileges.privileges import (
    BUDGET_MIN,
    PrivilegeError,
    connection_budget,
    find_account,
)

AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")


def in_a_process(script: str) -> str:
    head = "import os, resource\nfrom balancer.daemon.privileges.privileges import *\n"
    return subprocess.run(
        [sys.executable, "-c", head + script], capture_output=True, text=True, check=True, timeout=30
    ).stdout.strip()


@pytest.mark.ci
def test_the_soft_limit_of_descriptors_is_raised_to_the_hard_limit() -> None:
    script = (
        "resource.setrlimit(resource.RLIMIT_NOFILE, (300, 2256))\n"
        "from balancer.daemon.privileges.descriptor_limit import raise_descriptor_limit\n"
        "print(connection_budget(), raise_descriptor_limit(), connection_budget())\n"
        "print(*resource.getrlimit(resource.RLIMIT_NOFILE))"
    )
    assert in_a_process(script) == f"{BUDGET_MIN} 2256 1000\n2256 2256"


def test_a_limit_that_is_high_enough_is_not_changed() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    raised = raise_descriptor_limit()
    assert raised >= soft or soft == resource.RLIM_INFINITY
    assert resource.getrlimit(resource.RLIMIT_NOFILE)[1] == hard
    assert connection_budget() == max(BUDGET_MIN, (raised - 256) // 2)


def test_accounts_are_found_by_name_and_by_number() -> None:
    root = find_account("root", None)
    assert root is not None
    assert (root.name, root.uid, root.gid) == ("root", 0, 0)
    assert find_account("0", "0") == root
    assert find_account(None, None) is None


@pytest.mark.parametrize(
    ("user", "group", "why"),
    [("no-such-user", None, "user: there is no user 'no-such-user'"), ("root", "no-such-group", "group: there is no")],
)
def test_an_unknown_account_is_named(user: str, group: str | None, why: str) -> None:
    with pytest.raises(PrivilegeError, match=why):
        find_account(user, group)


@pytest.mark.ci
@AS_ROOT
def test_root_rights_end_with_the_as_starter_block_even_after_an_error() -> None:
    account = find_account("nobody", None)
    assert account is not None
    script = (
        "become(find_account('nobody', None))\n"
        "print(os.getresuid(), os.getresgid(), os.getgroups())\n"
        "try:\n"
        "    with as_starter():\n"
        "        with as_starter(): pass\n"
        "        print(os.getresuid(), os.access('/root', os.W_OK, effective_ids=True))\n"
        "        raise ValueError\n"
        "except ValueError: print(os.getresuid())"
    )
    uid, gid = account.uid, account.gid
    assert in_a_process(script).splitlines() == [
        f"({uid}, {uid}, 0) ({gid}, {gid}, {gid}) [{gid}]",
        f"({uid}, 0, 0) True",
        f"({uid}, {uid}, 0)",
    ]


@pytest.mark.ci
@AS_ROOT
@pytest.mark.skipif(os.uname().machine not in ("x86_64", "aarch64"), reason="all threads change their user here")
def test_the_as_starter_block_involves_no_other_thread() -> None:
    """Another thread may wait for a hung disk, and could not change its user id meanwhile."""
    script = (
        "from concurrent.futures import ThreadPoolExecutor\n"
        "other = ThreadPoolExecutor(1)\n"
        "other.submit(int).result()\n"
        "become(find_account('nobody', None))\n"
        "with as_starter(): print(os.geteuid(), other.submit(os.geteuid).result() == os.getuid())"
    )
    assert in_a_process(script) == "0 True"


@pytest.mark.ci
def test_the_as_starter_block_changes_nothing_if_the_process_never_changed_its_user() -> None:
    script = "before = os.getresuid()\nwith as_starter(): print(os.getresuid() == before)"
    assert in_a_process(script) == "True"


@pytest.mark.ci
@AS_ROOT
def test_child_processes_cannot_get_root_rights_back() -> None:
    setpriv = shutil.which("setpriv")
    if setpriv is None:
        pytest.skip("there is no setpriv")
    script = (
        "import subprocess\nfrom balancer.daemon.privileges.privileges import *\nbecome(find_account('nobody', None))\n"
        "subprocess.run(['cat', '/proc/self/status'])"
    )
    with_more = [setpriv, "--inh-caps", "+net_bind_service", "--ambient-caps", "+net_bind_service"]
    done = subprocess.run(
        [*with_more, sys.executable, "-c", script], capture_output=True, text=True, check=True, timeout=30
    )
    status = dict(line.split(":\t", 1) for line in done.stdout.splitlines() if ":\t" in line)
    assert "0" not in status["Uid"].split()
    assert {int(status[key], 16) for key in ("CapPrm", "CapEff", "CapAmb")} == {0}


@pytest.mark.ci
@AS_ROOT
def test_only_root_can_change_the_user() -> None:
    script = (
        "become(find_account('nobody', None))\n"
        "try:\n    become(find_account('root', None))\nexcept PrivilegeError as error:\n    print(error)"
    )
    assert in_a_process(script) == "cannot become user root: Operation not permitted"


@pytest.mark.ci
@AS_ROOT
def test_a_new_folder_belongs_to_the_account_and_an_existing_folder_is_unchanged(tmp_path: Path) -> None:
    account = find_account("nobody", None)
    assert account is not None
    made, other = tmp_path / "lib" / "data", tmp_path / "other"
    other.mkdir(mode=0o755)
    in_a_process(f"become(find_account('nobody', None))\nfor each in {str(made)!r}, {str(other)!r}: make_folder(each)")
    assert (made.stat().st_uid, made.stat().st_gid, made.stat().st_mode & 0o777) == (account.uid, account.gid, 0o700)
    assert (other.stat().st_uid, other.stat().st_mode & 0o777) == (0, 0o755)


@pytest.mark.ci
@AS_ROOT
def test_a_folder_is_safe_if_the_user_cannot_change_it_or_its_parents(tmp_path: Path) -> None:
    account = find_account("nobody", None)
    assert account is not None
    roots, his, open_to_all, of_group = (tmp_path / name for name in ("roots", "his", "open", "group"))
    for folder, owner, group, mode in (
        (roots, 0, 0, 0o755),
        (his, account.uid, 0, 0o555),
        (open_to_all, 0, 0, 0o1777),
        (of_group, 0, account.gid, 0o775),
    ):
        (folder / "below").mkdir(parents=True)
        os.chown(folder, owner, group)
        folder.chmod(mode)
    (roots / "link").symlink_to("../roots/below/")
    (roots / "astray").symlink_to(his / "below")
    (roots / "loop").symlink_to("loop")
    (open_to_all / "link").symlink_to(roots)
    os.chown(open_to_all / "link", account.uid, -1, follow_symlinks=False)
    script = (
        f"import glob\nbecome(find_account('nobody', None))\nwith as_starter():\n    os.chdir({str(tmp_path)!r})\n"
        "    print(*sorted(name for name in glob.glob('**', recursive=True) if is_out_of_reach(os.path.abspath(name))))"
    )
    assert in_a_process(script) == "open/below roots roots/below roots/link"


@pytest.fixture
def base() -> Iterator[Path]:
    """`private/file` is for root alone. `his` belongs to `nobody`, and all may write to `sticky`."""
    with TemporaryDirectory() as name:
        base = Path(name)
        for folder, mode in {".": 0o755, "private": 0o700, "his": 0o755, "his/roots": 0o700, "sticky": 0o1777}.items():
            (base / folder).mkdir(exist_ok=True)
            (base / folder).chmod(mode)
        shutil.chown(base / "his", "nobody")
        (base / "private/file").touch(0o600)
        yield base


@pytest.mark.ci
@AS_ROOT
def test_root_acts_only_at_a_path_that_the_user_cannot_redirect(base: Path) -> None:
    links = {"link": "private", "through": "his/link", "loop": "loop", "his/link": "../private"}
    links |= {"sticky/of-root": "../private", "sticky/of-user": "../private", "private/absolute": f"{base}/private"}
    for name, target in links.items():
        (base / name).symlink_to(target)
    shutil.chown(base / "sticky/of-user", "nobody", follow_symlinks=False)
    (base / "sticky/hard").hardlink_to(base / "private/file")
    safe = ["private/file", "private/missing/file", "link/file", "link/../private/file", "private/absolute/file"]
    safe += ["his", "sticky/of-root/file"]
    unsafe = ["his/file", "his/link/file", "his/roots/file", "his/roots/../../private/file", "through/file", "loop"]
    unsafe += ["sticky/of-user/file", "sticky/hard", "sticky/missing"]
    script = (
        f"os.chdir({str(base)!r})\nbecome(find_account('nobody', None))\n"
        f"for path in {safe + unsafe}:\n with as_starter_at(path):\n  if os.geteuid() == 0: print(path)\n"
        "assert os.geteuid() != 0"
    )
    assert in_a_process(script).split() == safe


@pytest.mark.ci
@AS_ROOT
def test_root_writes_its_own_files_only_where_the_user_could(base: Path) -> None:
    (base / "his/link").symlink_to(base)
    for name in ("file", ".file.new"):
        (base / "his" / name).symlink_to("../private/file")
    script = (
        "from pathlib import Path\nfrom balancer.daemon.privileges.starter_files import write\n"
        f"os.chdir({str(base)!r})\nbecome(find_account('nobody', None))\nwrite(Path('his/file'), b'word')\n"
        "try: write(Path('his/link/file'), b'word')\nexcept PermissionError: print('refused')"
    )
    assert in_a_process(script) == "refused"
    assert ((base / "his/file").lstat().st_uid, (base / "his/file").read_text()) == (0, "word")
    assert (base / "private/file").read_text() == ""
    assert sorted(os.listdir(base)) == ["his", "private", "sticky"]
