"""If root starts the daemon with the setting `user`, its processes become this user, and root's tasks still work."""

import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon, children_of, wait_until
from tests.support.daemons.queries import HELLO, PATIENCE, configuration, get, problems_of
from tests.support.daemons.reloads import by_request
from tests.support.daemons.upgrades import upgrade
from tests.support.network.certificates import authority, issued
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")

USER = "nobody"
DENIED = "except PermissionError: pass\nelse: exit(1)"


def may(*command: str) -> bool:
    """Whether the user can run this command."""
    return subprocess.run(command, user=USER, group=getpwnam(USER).pw_gid, extra_groups=(), check=False).returncode == 0


@pytest.fixture(scope="module", autouse=True)
def _interpreter() -> None:
    try:
        may(sys.executable, "-c", "")
    except PermissionError:
        pytest.skip("this interpreter lies where only root can go")


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder with `etc` and `var`, which belong to root. Others can neither read `etc` nor write to `var`."""
    with TemporaryDirectory() as name:
        base = Path(name)
        base.chmod(0o755)
        (base / "etc").mkdir(mode=0o700)
        (base / "var").mkdir(mode=0o755)
        yield base


def of_user(folder: Path, **more: Any) -> dict[str, Any]:
    return configuration(user=USER, runtime_dir=str(folder / "run"), **more)


def ids(pid: int) -> dict[str, list[str]]:
    """The user, the groups and the rights of a process, as /proc shows them."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return {key: value.split() for key, _, value in (line.partition(":") for line in lines)}


def resting_ids(daemon: Daemon) -> dict[str, list[str]]:
    """The supervisor acts as root for moments, for example to look for changes of its files."""
    found = {}

    def is_resting() -> bool:
        found.update(ids(daemon.pid))
        return found["Uid"][1] != "0" and int(found["CapEff"][0], 16) == 0

    assert wait_until(is_resting, PATIENCE), found
    return found


def shown_certificate(address: tuple[str, int], name: str) -> str:
    context = ssl.create_default_context(cafile=str(authority().cert_path))
    with socket.create_connection(address, timeout=PATIENCE) as plain:
        with context.wrap_socket(plain, server_hostname=name) as sock:
            return str(sock.getpeercert()["serialNumber"])  # type: ignore[index]


def put_pair(folder: Path, name: str) -> None:
    """Write a certificate and its key, which only root can read, as usual."""
    pair = issued("site.test", common_name=name)
    shutil.copy(pair.cert_path, folder / "cert.pem")
    shutil.copy(pair.key_path, folder / "key.pem")
    (folder / "key.pem").chmod(0o600)


# ---- who is who


def test_the_supervisor_can_become_root_again_but_workers_and_the_member_cannot(folder: Path) -> None:
    peer, client = free_ports(2)
    embedded = {
        "name": "n1",
        "members": {"n1": f"127.0.0.1:{peer}"},
        "client": f"127.0.0.1:{client}",
        "data_dir": str(folder / "data"),
    }
    account = getpwnam(USER)
    uid, gid = str(account.pw_uid), str(account.pw_gid)
    (folder / "rules.py").write_text("import os\nassert 0 not in os.getresuid()\ndef check(request): pass")
    settings = of_user(folder, coordination={"embedded": embedded})
    settings["routes"] = [{**route, "python": f"{folder}/rules.py:check"} for route in settings["routes"]]
    with Daemon(settings, folder / "etc") as daemon:
        assert wait_until(lambda: daemon.events("member.became_ready"), PATIENCE), daemon.stderr
        assert wait_until(lambda: daemon.events("function.started"), PATIENCE), daemon.stderr
        assert by_request(daemon).ok, "who reads the file is root, and none of those below"
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        replaced = daemon.events("function.started")[0]["pid"]
        assert wait_until(lambda: replaced not in children_of(daemon.pid), PATIENCE)
        children = [pid for pid in children_of(daemon.pid) if ids(pid)["Uid"] != ["0"] * 4]
        assert len(children) == 4, "two workers, the member and the function"
        for pid in children:
            found = ids(pid)
            assert found["Uid"] == [uid] * 4
            assert found["Gid"] == [gid] * 4
            assert set(found["Groups"]) <= {gid}
            assert {int(found[key][0], 16) for key in ("CapPrm", "CapEff", "CapAmb")} == {0}
        found = resting_ids(daemon)
        assert found["Uid"] == [uid, uid, "0", uid], "real, effective, saved, for files"
        assert found["Gid"] == [gid] * 4
        assert set(found["Groups"]) <= {gid}
        assert int(found["CapEff"][0], 16) == 0, "not root until it asks for it"
        assert may(sys.executable, "-c", f"try: open('/proc/{daemon.pid}/mem')\n{DENIED}"), (
            "no worker may reach into it"
        )


def test_after_an_upgrade_the_new_daemon_runs_as_the_same_user(folder: Path) -> None:
    """In an upgrade, the new daemon reads files of root and takes over the sockets. Then it becomes this user."""
    etc = folder / "etc"
    put_pair(etc, "first")
    tls = {"certificates": [{"cert": "cert.pem", "key": "key.pem"}]}
    low = next(port for port in range(1023, 600, -1) if is_free(port))
    listeners = {"web": {"bind": f"127.0.0.1:{low}"}, "secure": {"bind": "127.0.0.1:0", "tls": tls}}
    with Daemon(of_user(folder, listeners=listeners), etc) as daemon:
        before = resting_ids(daemon)
        old = daemon.pid
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert daemon.pid != old
        after = resting_ids(daemon)
        for key in ("Uid", "Gid", "Groups", "CapEff"):
            assert after[key] == before[key], key
        assert {ids(pid)["Uid"][2] for pid in daemon.workers().values()} == {str(getpwnam(USER).pw_uid)}
        put_pair(etc, "second")
        assert wait_until(lambda: by_request(daemon).ok, PATIENCE), "it can be root again to read the key"
        assert get(daemon.address("web"), "/hello") == (200, HELLO)


def is_free(port: int) -> bool:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


# ---- reloads


def test_a_reload_can_read_a_configuration_and_a_key_that_only_root_can_read(folder: Path) -> None:
    etc = folder / "etc"
    put_pair(etc, "first")
    tls = {"certificates": [{"cert": "cert.pem", "key": "key.pem"}]}
    with Daemon(of_user(folder, listeners={"web": {"bind": "127.0.0.1:0", "tls": tls}}), etc) as daemon:
        before = shown_certificate(daemon.address("web"), "site.test")
        put_pair(etc, "second")
        done = by_request(daemon)
        assert done.ok, done.text
        second = shown_certificate(daemon.address("web"), "site.test")
        assert second != before
        put_pair(etc, "third")
        assert wait_until(
            lambda: shown_certificate(daemon.address("web"), "site.test") not in (before, second), PATIENCE
        ), "without a reload, too"
        (etc / "key.pem").unlink()
        assert "key.pem does not exist" in by_request(daemon).text
        assert resting_ids(daemon)["Uid"][1] == str(getpwnam(USER).pw_uid)


def test_a_reload_binds_low_ports_and_unix_sockets_as_the_start_does(folder: Path) -> None:
    low = low_port()
    first, second = folder / "var" / "first.sock", folder / "var" / "second.sock"
    listeners: dict[str, Any] = {"web": {"bind": ["127.0.0.1:0", f"unix:{first}"]}}
    text = of_user(folder, listeners=listeners)
    with Daemon(text, folder / "etc") as daemon:
        more = {"low": {"bind": [f"127.0.0.1:{low}", f"unix:{second}"]}}
        daemon.write({**text, "listeners": listeners | more, "workers": 3})
        done = by_request(daemon)
        assert done.ok, done.text
        assert wait_until(lambda: len(daemon.workers()) == 3, PATIENCE)
        assert get(("127.0.0.1", low), "/hello") == (200, HELLO)
        assert (second.stat().st_uid, second.stat().st_gid) == (first.stat().st_uid, first.stat().st_gid)
        assert second.stat().st_uid == getpwnam(USER).pw_uid
        daemon.write({**text, "listeners": listeners | more, "workers": 4})
        assert by_request(daemon).ok, "the port takes one more socket"
        daemon.write(text)
        assert by_request(daemon).ok
        assert wait_until(lambda: not second.exists(), PATIENCE)
        assert daemon.stop() == 0
        assert not first.exists()


def test_root_does_not_create_or_remove_a_socket_in_a_folder_that_the_user_controls(folder: Path) -> None:
    """Otherwise, the user could replace the folder, and root would change a socket in another folder of its own."""
    his, roots = folder / "his", folder / "his" / "roots"
    roots.mkdir(parents=True)
    os.chown(his, getpwnam(USER).pw_uid, -1)
    listeners = {"web": {"bind": f"unix:{roots / 's'}"}}
    with Daemon(of_user(folder, listeners=listeners), folder / "etc", ready_within=0) as daemon:
        assert daemon.process.wait(PATIENCE) == 2
        assert f"permission denied (may this user write to {roots}?)" in daemon.stderr
    os.chown(his, 0, -1)
    with Daemon(of_user(folder, listeners=listeners), folder / "etc") as daemon:
        os.chown(his, getpwnam(USER).pw_uid, -1)
        assert daemon.stop() == 0
        assert (roots / "s").exists()


def low_port() -> int:
    for port in range(1023, 900, -1):
        try:
            with socket.create_server(("127.0.0.1", port)):
                pass
        except OSError:
            continue
        if may(sys.executable, "-c", f"import socket\ntry: socket.create_server(('127.0.0.1', {port}))\n{DENIED}"):
            return port
        pytest.skip("here everybody may bind low ports")
    pytest.skip("every low port is taken")


def test_the_daemon_notices_changes_of_a_file_that_only_root_can_read(folder: Path) -> None:
    text: Mapping[str, Any] = of_user(folder, watch=True)
    with Daemon(text, folder / "etc") as daemon:
        assert not wait_until(lambda: daemon.events("config.reloaded"), 1.0)
        daemon.write({"include": "sites/*", **text, "workers": 1})
        assert wait_until(lambda: daemon.events("config.reloaded"), PATIENCE), daemon.stderr
        (folder / "etc" / "sites").mkdir(mode=0o700)
        (folder / "etc" / "sites" / "one").write_text("routes: [{name: one, match: {path: /one}, respond: {}}]")
        assert wait_until(lambda: "route one: new" in str(daemon.events("config.reloaded")), PATIENCE), daemon.stderr


# ---- the access log


def test_the_access_log_is_created_and_rotated_in_a_folder_writable_only_by_root(folder: Path) -> None:
    path = folder / "var" / "access.log"
    uid = getpwnam(USER).pw_uid
    with Daemon(of_user(folder, log={"access": str(path)}), folder / "etc") as daemon:
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert wait_until(lambda: path.read_text().count("\n") == 1, PATIENCE)
        assert (path.stat().st_uid, path.stat().st_mode & 0o777) == (uid, 0o640)
        path.rename(folder / "var" / "access.log.1")
        path.touch(0o640)  # create 0640 root root, and no signal
        assert wait_until(lambda: len(daemon.events("access_log.reopened")) == 2, PATIENCE), daemon.stderr
        assert (path.stat().st_uid, path.stat().st_gid) == (uid, 0)
        for _ in range(20):
            get(daemon.address("web"), "/hello")
        assert wait_until(lambda: path.read_text().count("\n") == 20, PATIENCE)
        assert not daemon.events("access_log.reopen_failed")
        path.unlink()
        path = folder / "var" / "other.log"
        daemon.write(of_user(folder, log={"access": str(path)}))
        daemon.process.send_signal(signal.SIGHUP)
        assert wait_until(lambda: daemon.events("config.reloaded"), PATIENCE), daemon.stderr
        assert path.stat().st_uid == uid, "a reload opens a log there too"
        path.unlink()
        os.kill(daemon.workers()[0], signal.SIGKILL)
        assert wait_until(lambda: len(daemon.events("worker.became_ready")) == 3, PATIENCE), "it has a file to open"


def test_an_impossible_log_file_is_named_and_used_after_its_repair(folder: Path) -> None:
    (folder / "var").chmod(0o700)
    path = folder / "var" / "access.log"
    with Daemon(of_user(folder, log={"access": str(path)}), folder / "etc") as daemon:
        assert str(path) in problems_of(daemon, "part_missing")[0]
        daemon.write(of_user(folder, log={"access": str(path), "level": "debug"}))
        refusal = f"log.access: user {USER} may not write to {path}; give {USER} access to the folder"
        assert refusal in by_request(daemon).text
        (folder / "var").chmod(0o755)
        assert wait_until(lambda: not problems_of(daemon, "part_missing", "not_saved"), PATIENCE)
        get(daemon.address("web"), "/hello")
        assert wait_until(path.read_text, PATIENCE)


# ---- the commands of root

ALONE = """
import json, re, subprocess, sys
from pathlib import Path
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import configuration

class InItsDefaultPlace(Daemon):
    def with_defaults(self, text):
        return re.sub("runtime_dir: .*", "", super().with_defaults(text))

def ask(*command):
    done = subprocess.run([sys.executable, "-m", "balancer", *command], capture_output=True, text=True, timeout=60)
    return done.returncode, done.stdout + done.stderr

folder, said = Path(sys.argv[1]), []
with InItsDefaultPlace(configuration(user="nobody"), folder / "etc"):
    said.append(ask("reload"))
    (folder / "etc" / "more").mkdir()
    with InItsDefaultPlace(configuration(), folder / "etc" / "more") as other:
        said += [ask("reload"), ask("status")]
        other.stop()
    said.append(ask("status"))
print(json.dumps(said))
"""


def test_commands_run_as_root_find_a_single_daemon_but_ask_if_there_are_several(project: Path, folder: Path) -> None:
    """The test has a /run of its own, because other daemons may run on this machine."""
    (folder / "tmp").mkdir(mode=0o755)
    (folder / "tmp").chmod(0o1777)
    apart = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs -o mode=755 none /run && exec "$@"', "sh")
    if shutil.which("unshare") is None or subprocess.run([*apart, "true"], capture_output=True, check=False).returncode:
        pytest.skip("no mount namespace can be had here")
    environ = {key: value for key, value in os.environ.items() if key not in ("XDG_RUNTIME_DIR", "BALANCER_ADMIN")}
    done = subprocess.run(
        [*apart, sys.executable, "-c", ALONE, str(folder)],
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
        cwd=project,
        env=environ | {"TMPDIR": str(folder / "tmp")},
    )
    assert done.returncode == 0, done.stderr
    (found, why), several, also, (again, _) = json.loads(done.stdout)
    assert (found, again) == (0, 0), why
    for code, said in (several, also):
        assert code == 2
        assert "several balancers run here; choose one" in said
        assert said.count("--admin http://127.0.0.1:") == 2


def test_commands_of_root_find_the_generated_token(folder: Path) -> None:
    environ = {"STATE_DIRECTORY": str(folder / "var"), "HOME": "/nowhere"}
    with Daemon(configuration(user=USER, workers=1, runtime_dir=None), folder, environ=environ) as daemon:
        [token] = folder.glob("var/*/generated-token")
        assert (token.owner(), token.stat().st_mode & 0o777) == ("root", 0o600)
        for command in ("reload", "upgrade", "stop"):
            subprocess.run([sys.executable, "-m", "balancer", command, "--admin", daemon.admin], check=True)
