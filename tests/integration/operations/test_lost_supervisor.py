"""The keeper replaces a dead or frozen supervisor, and the workers serve meanwhile."""

import fcntl
import http.client
import json
import os
import signal
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.daemon.handover.heartbeat import PATIENCE_WITH_ROLES
from balancer.daemon.handover.replacement import DEATHS_MAX
from balancer.daemon.privileges.runtime_dir import LOCK
from balancer.daemon.workers.orphan import LAST_SECONDS
from tests.integration.operations.test_deploy import HANDSHAKE, gunicorn, run
from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon, children_of, is_alive, wait_until
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.queries import HELLO, PATIENCE, configuration, get, in_flight, problems_of
from tests.support.daemons.reloads import by_request
from tests.support.daemons.systemd import Systemd
from tests.support.daemons.upgrades import upgrade
from tests.support.daemons.usual_site import SHOP, usual_site
from tests.support.network.ports import free_ports, is_listening
from tests.support.real_parts.peers import make_certificate

REPLACED = "daemon.supervisor_replaced"
AS_PID_1 = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE


def lose(daemon: Daemon, number: signal.Signals = signal.SIGKILL, supervisor: int = 0) -> None:
    """Signal the supervisor, and wait for its replacement."""
    before = len(daemon.events(REPLACED))
    os.kill(supervisor or daemon.pid, number)
    assert wait_until(lambda: len(daemon.events(REPLACED)) > before, PATIENCE), daemon.stderr


@contextmanager
def failing_starts(daemon: Daemon) -> Iterator[None]:
    """No supervisor starts, because another process seems to use the runtime directory."""
    path = daemon.runtime_dir / LOCK
    content = path.read_bytes()
    path.unlink()
    with path.open("wb", buffering=0) as lock:
        lock.write(content)
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@contextmanager
def vacancy(daemon: Daemon) -> Iterator[None]:
    with failing_starts(daemon):
        os.kill(daemon.pid, signal.SIGKILL)
        assert wait_until(lambda: "another balancer uses it" in daemon.stderr, PATIENCE), daemon.stderr
        yield


@contextmanager
def response_to(port: int, target: str, **fields: str) -> Iterator[http.client.HTTPResponse]:
    with closing(http.client.HTTPSConnection("127.0.0.1", port, context=TLS, timeout=PATIENCE)) as client:
        client.request("GET", target, headers={"Host": SHOP, **fields})
        yield client.getresponse()


@pytest.mark.real_part("nginx")
@pytest.mark.timeout(400)
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change the user, and make a namespace of processes")
def test_the_usual_site_serves_through_a_kill_and_a_freeze_as_pid_1() -> None:
    old, *new = (f"127.0.0.1:{port}" for port in free_ports(3))

    def edit(settings: dict[str, Any]) -> None:
        settings |= {"workers": 2, "tunnel_grace": "5m"}
        settings["pools"]["shop"] = {"backends": [old], "sticky": "cookie"}
        settings["routes"].insert(0, {"name": "chat", "match": {"path": "/chat"}, "pool": "shop"})
        settings["routes"].append({"name": "other-hosts", "pool": "app"})

    def backends() -> list[tuple[str, bool]]:
        pools = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"]
        return [(each["address"], each["drained"]) for pool in pools for each in pool["backends"]]

    def supervisor() -> int:
        [pid] = [pid for pid in children_of(keeper) if b"supervisor" in Path(f"/proc/{pid}/cmdline").read_bytes()]
        return pid

    with ExitStack() as stack:
        for address in new:
            stack.enter_context(gunicorn(int(address.partition(":")[2]), address))
        site = stack.enter_context(usual_site(edit, launcher=AS_PID_1))
        daemon = site.daemon
        [keeper] = children_of(daemon.process.pid)
        run(daemon, "deploy", "shop", *new, "--drain-timeout", "0")
        run(daemon, "drain", "app", backends()[0][0])
        decided = backends()
        with response_to(site.port, "/chat") as login:
            home, cookie = login.read(), login.headers["Set-Cookie"].partition(";")[0]
        [(name, content)] = site.publish_photos("large", [30_000_000]).items()
        download = stack.enter_context(response_to(site.port, f"/pool/{name}"))
        received = b""
        chat = stack.enter_context(TLS.wrap_socket(socket.create_connection(("127.0.0.1", site.port), PATIENCE)))
        echo = stack.enter_context(chat.makefile("rb"))
        chat.sendall(f"{HANDSHAKE}\r\n".encode())
        assert echo.readline().startswith(b"HTTP/1.1 101")
        http.client.parse_headers(echo)
        loads = [SteadyLoad(daemon.address("web"), clients=1, tls=TLS, new=is_new, pause=0.1) for is_new in (0, 1)]
        with loads[0], loads[1]:
            for number, cause in ((signal.SIGKILL, "SIGKILL"), (signal.SIGSTOP, "frozen")):
                lose(daemon, number, supervisor())
                loads[1].go_on(5)
                assert cause in problems_of(daemon, "daemon_crashed")[0]
                assert backends() == decided
                received += download.read(5_000_000)
                chat.sendall(b"\x81\x85\0\0\0\0hello")
                assert echo.read(7) == b"\x81\x05hello"
                for _ in range(4):
                    with response_to(site.port, "/chat", Cookie=cookie) as page:
                        assert (page.read(), page.headers["Set-Cookie"]) == (home, None)
        assert received + download.read() == content
        assert [load.failures for load in loads] == [[], []]
        chat.shutdown(socket.SHUT_RDWR)
        assert wait_until(lambda: len(children_of(keeper)) == 1, PATIENCE), "the orphans end"
        os.kill(keeper, signal.SIGTERM)
        assert daemon.process.wait(PATIENCE) == 0


@pytest.mark.real_starts
def test_the_replacement_gets_the_sockets_of_the_last_upgrade_and_reload(tmp_path: Path) -> None:
    removed, added = free_ports(2)
    path = tmp_path / "web.sock"
    file = configuration(workers=1, listeners={"web": {"bind": [f"127.0.0.1:{removed}", f"unix:{path}"]}})
    with Daemon(file, tmp_path) as daemon:
        assert upgrade(daemon)[0] == 200
        file["listeners"]["web"]["bind"][0] = f"127.0.0.1:{added}"
        daemon.write(file)
        assert by_request(daemon).ok
        assert wait_until(lambda: not is_listening(removed), PATIENCE)
        inode = path.stat().st_ino
        with SteadyLoad(("127.0.0.1", added), clients=1, target="/hello", new=True) as load:
            with vacancy(daemon):
                load.go_on(5)
            assert wait_until(lambda: daemon.events(REPLACED), PATIENCE)
            load.go_on(5)
        assert load.failures == []
        assert path.stat().st_ino == inode
        assert daemon.stop() == 0
        assert not path.exists()


def test_a_replacement_applies_no_edit_unless_the_file_is_watched(tmp_path: Path) -> None:
    def write_site(body: str) -> None:
        (tmp_path / "site.yaml").write_text(f"routes: [{{respond: {{status: 200, body: {body}}}}}]")

    file = {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "include": ["site*.yaml"]}
    write_site("started")
    with Daemon(file, tmp_path) as daemon:

        def served_after_a_kill() -> bytes:
            orphan = daemon.workers()[0]
            lose(daemon)
            assert wait_until(lambda: not is_alive(orphan), PATIENCE)
            return get(daemon.address("web"), "/")[1]

        write_site("reloaded")
        assert by_request(daemon).ok
        write_site("refused")
        daemon.write(file | {"runtime_dir": str(tmp_path / "elsewhere")})
        assert not by_request(daemon).ok
        assert served_after_a_kill() == b"reloaded"
        daemon.config_path.write_text("half_written: [")
        assert served_after_a_kill() == b"reloaded"

        daemon.write(file | {"watch": True})
        assert by_request(daemon).ok
        pause(daemon.pid)
        write_site("watched")
        lose(daemon)
        assert wait_until(lambda: get(daemon.address("web"), "/")[1] == b"watched", PATIENCE)


def held_by_keeper(daemon: Daemon) -> set[bytes]:
    descriptions = set()
    for path in Path(f"/proc/{daemon.process.pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # the keeper has just closed it
            if "balancer-addresses" in os.readlink(path):
                descriptions.add(path.read_bytes())
    return descriptions


def test_a_replacement_needs_no_file_and_takes_each_one_that_returns(tmp_path: Path) -> None:
    def status_of(target: str, **fields: str) -> int:
        with response_to(daemon.address("web")[1], target, **fields) as response:
            return response.status

    def admin_status(token: str) -> int:
        with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=PATIENCE)) as client:
            client.request("GET", "/api/v1/status", headers={"Authorization": f"Bearer {token}"})
            return client.getresponse().status

    files = tmp_path / "files"
    files.mkdir()
    cert, key = map(str, make_certificate(files))
    cluster = {"name": "c", "cluster": {"server": f"http://127.0.0.1:{free_ports(1)[0]}"}}
    kubeconfig = {
        "current-context": "c",
        "clusters": [cluster],
        "contexts": [{"name": "c", "context": {"cluster": "c"}}],
    }
    texts = {
        "bans": "192.0.2.1\n",
        "token": "first-token-of-the-admin",
        "secret": "s" * 32,
        "users": "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n",
        "hook": f"http://127.0.0.1:{free_ports(1)[0]}/",
        "kubeconfig": json.dumps(kubeconfig),
    }
    for name, text in texts.items():
        (files / name).write_text(text)
    file = configuration(workers=1, notify={"url_file": "files/hook"})
    file["admin"] = {"bind": "127.0.0.1:0", "token_file": "files/token"}
    file["listeners"]["web"]["tls"] = {"cert": cert, "key": key}
    file["routes"][0]["deny"] = [{"file": "files/bans"}]
    file["routes"].insert(
        0, {"match": {"path": "/ann"}, "basic_auth": {"file": "files/users"}, "respond": {"body": "in"}}
    )
    file["routes"].insert(0, {"match": {"path": "/pods"}, "pool": "pods"})
    file["pools"]["origins"]["sticky"] = {"cookie": "server", "secret_file": "files/secret"}
    file["pools"]["pods"] = {"backends_from": {"kubernetes": {"service": "shop", "kubeconfig": "files/kubeconfig"}}}
    with Daemon(file, tmp_path) as daemon:
        assert wait_until(lambda: held_by_keeper(daemon), PATIENCE)
        first = held_by_keeper(daemon)
        (files / "bans").write_text("127.0.0.1\n")
        assert wait_until(lambda: status_of("/hello") == 403, PATIENCE)
        assert wait_until(lambda: held_by_keeper(daemon) - first, PATIENCE)
        orphan = daemon.workers()[0]
        away = files.rename(tmp_path / "away")
        lose(daemon)
        assert wait_until(lambda: not is_alive(orphan), PATIENCE)
        assert [status_of("/hello"), status_of("/ann")] == [403, 401]
        assert status_of("/ann", Authorization="Basic YW5uOnNlY3JldA==") == 200
        assert [admin_status(""), admin_status(texts["token"])] == [401, 200]

        (away / "bans").write_text(texts["bans"])
        (away / "users").write_text("")
        (away / "token").write_text("second-token-of-the-admin")
        away.rename(files)
        assert wait_until(lambda: status_of("/hello") == 200, PATIENCE)
        assert wait_until(lambda: status_of("/ann", Authorization="Basic YW5uOnNlY3JldA==") == 401, PATIENCE)
        assert [admin_status(texts["token"]), admin_status("second-token-of-the-admin")] == [401, 200]


@pytest.mark.parametrize("state", ["frozen", "absent"])
def test_a_sighup_that_no_supervisor_has_handled_reaches_the_replacement(tmp_path: Path, state: str) -> None:
    def ask_for_reload() -> None:
        file["routes"][0]["respond"]["body"] = "edited"
        daemon.write(file)
        daemon.process.send_signal(signal.SIGHUP)

    file = configuration(workers=1)
    with Daemon(file, tmp_path) as daemon:
        if state == "frozen":
            pause(daemon.pid)
            ask_for_reload()
            assert wait_until(lambda: is_pending(daemon.pid, signal.SIGHUP), PATIENCE)
            lose(daemon)
        else:
            with vacancy(daemon):
                ask_for_reload()
        assert wait_until(lambda: get(daemon.address("web"), "/hello")[1] == b"edited", PATIENCE)


def is_pending(pid: int, number: signal.Signals) -> bool:
    mask = Path(f"/proc/{pid}/status").read_text().partition("ShdPnd:")[2].split()[0]
    return bool(int(mask, 16) >> (number - 1) & 1)


@pytest.mark.parametrize("state", ["frozen", "absent"])
def test_a_restart_without_a_supervisor_refuses_no_connection_and_cuts_no_request(
    tmp_path: Path, origins: list[int], state: str
) -> None:
    [port] = free_ports(1)
    file = configuration(workers=1, ports=origins, listeners={"web": {"bind": f"127.0.0.1:{port}"}})
    with Systemd(tmp_path) as systemd, ExitStack() as stack:
        daemon = stack.enter_context(systemd.start(file, tmp_path))
        assert wait_until(lambda: "READY=1" in systemd.states, PATIENCE)
        orphan = daemon.workers()[0]
        slow = stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)))
        slow.request("POST", "/", b"1", {"Content-Length": "2"})
        with SteadyLoad(("127.0.0.1", port), clients=1, target="/hello", new=True, pause=0.02) as load:
            load.go_on(5)
            if state == "frozen":
                pause(daemon.pid)
                daemon.process.send_signal(signal.SIGPWR)
                assert wait_until(lambda: is_pending(daemon.pid, signal.SIGPWR), PATIENCE)
                os.kill(daemon.pid, signal.SIGKILL)
                assert daemon.process.wait(PATIENCE) == 0
            else:
                with vacancy(daemon):
                    daemon.process.send_signal(signal.SIGPWR)
                    assert daemon.process.wait(PATIENCE) == 0
            stack.enter_context(systemd.start(file, tmp_path))
            load.go_on(5)
        assert load.failures == []
        assert not wait_until(lambda: not is_alive(orphan), LAST_SECONDS + 1), "it has the grace of a stop"
        slow.send(b"2")
        assert slow.getresponse().status == 200
        assert wait_until(lambda: not is_alive(orphan), PATIENCE)


def test_a_pause_is_no_freeze_and_orphans_leave_a_pool_with_a_role(tmp_path: Path, origins: list[int]) -> None:
    file = configuration(workers=1, ports=origins)
    file["listeners"]["database"] = {"bind": "127.0.0.1:0", "tcp": "primary"}
    check = {"path": "/", "role": "primary"}
    file["pools"]["primary"] = {"backends": [f"127.0.0.1:{origins[0]}"], "health_check": check}
    with Daemon(file, tmp_path) as daemon, ExitStack() as blocked:
        database = daemon.address("database")
        assert wait_until(lambda: daemon.events("backend.became_healthy", pool="primary"), PATIENCE)
        processes = [daemon.process.pid, daemon.pid, *children_of(daemon.pid)]
        for pid in processes:
            pause(pid)
        time.sleep(PATIENCE_WITH_ROLES + 3)  # the length of the pause
        for pid in processes:
            resume(pid)
        with socket.create_connection(database, PATIENCE) as session:
            assert wait_until(lambda: in_flight(daemon) == 1, PATIENCE)
            assert all(map(is_alive, processes))
            blocked.enter_context(failing_starts(daemon))
            pause(daemon.pid)
            with pytest.raises(ConnectionResetError):
                session.recv(1)
        with pytest.raises(ConnectionError):
            get(database, "/")
        assert get(daemon.address("web"), "/")[0] == 200
        blocked.close()
        assert wait_until(lambda: not any(map(is_alive, processes[1:])), PATIENCE)
        assert get(database, "/")[0] == 200
        drain = ["drain", "origins", f"127.0.0.1:{origins[0]}", "--admin", daemon.admin]
        assert "WebSockets may still be open" in CliRunner().invoke(main, drain).output


def test_a_stop_without_a_supervisor_waits_for_the_exchanges(tmp_path: Path, origins: list[int]) -> None:
    with Daemon(configuration(workers=1, ports=origins), tmp_path) as daemon:
        worker = daemon.workers()[0]
        with socket.create_connection(daemon.address("web"), PATIENCE) as upload:
            upload.sendall(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n1")
            with vacancy(daemon):
                daemon.process.terminate()
                assert wait_until(lambda: not is_listening(daemon.address("web")[1]), PATIENCE)
            assert daemon.process.poll() is None
            upload.sendall(b"2")
            assert upload.recv(12) == b"HTTP/1.1 200"
        assert daemon.process.wait(PATIENCE) == 0
        assert wait_until(lambda: not is_alive(worker), PATIENCE)


def test_commands_say_that_no_supervisor_starts_and_stop_works(tmp_path: Path) -> None:
    def output_of(command: str) -> str:
        return CliRunner().invoke(main, [command, "--admin", daemon.admin], catch_exceptions=False).output

    with Daemon(configuration(workers=1), tmp_path) as daemon, vacancy(daemon):
        assert wait_until(lambda: "no new one can start" in output_of("status"), PATIENCE)
        assert wait_until(lambda: "stopped" in output_of("stop"), PATIENCE)
        assert daemon.process.wait(PATIENCE) == 0


def test_a_stop_signal_to_the_supervisor_alone_replaces_it(tmp_path: Path) -> None:
    with Daemon(configuration(workers=1), tmp_path) as daemon:
        with SteadyLoad(daemon.address("web"), clients=1, target="/hello", new=True, pause=0.05) as load:
            for number in (signal.SIGTERM, signal.SIGINT):
                lose(daemon, number)
                load.go_on(5)
                advice = f"got {number.name} (to stop the daemon, signal process {daemon.process.pid})"
                assert advice in daemon.events(REPLACED)[-1]["cause"]
        assert load.failures == []
        os.kill(daemon.pid, signal.SIGTERM)  # as `killall` does, which reaches the keeper too
        assert daemon.stop() == 0
        assert daemon.events("daemon.stopped")


def test_a_crash_loop_ends_the_daemon_and_the_next_one_shows_it(tmp_path: Path) -> None:
    with Daemon(configuration(workers=1), tmp_path) as daemon:
        processes = children_of(daemon.pid)
        for _ in range(DEATHS_MAX):
            lose(daemon)
            processes += children_of(daemon.pid)
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        os.kill(daemon.pid, signal.SIGKILL)
        assert daemon.process.wait(PATIENCE) == 3
        assert wait_until(lambda: not any(map(is_alive, processes)), PATIENCE)
        assert "6 supervisors were lost within 10 minutes" in daemon.stderr
    with Daemon(configuration(workers=1), tmp_path) as daemon:
        assert problems_of(daemon, "daemon_crashed")
