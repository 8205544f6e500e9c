"""The messages to systemd, and the sockets from it: sd_notify(3) and sd_listen_fds(3)."""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.daemon.handover.service_manager import DESCRIPTORS_PER_MESSAGE, InheritedError, ServiceManager, inherited
from tests.support.network.ports import free_ports

PATIENCE = 30


class Systemd:
    """Receives the messages of a service, with their descriptors."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(address.replace("@", "\0", 1))
        self._socket.settimeout(PATIENCE)

    def environ(self, **more: str) -> dict[str, str]:
        """Return the environment of a service."""
        return {"NOTIFY_SOCKET": self.address, **more}

    def received(self) -> tuple[list[str], list[int]]:
        """Return the lines and the descriptors of the next message."""
        message, descriptors, _, _ = socket.recv_fds(self._socket, 4096, 1000)
        return message.decode().split("\n"), descriptors

    def fill(self) -> None:
        """Fill the queue, so that no other message fits."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
            other.setblocking(False)
            try:
                while True:
                    other.sendto(b"", self.address.replace("@", "\0", 1))
            except BlockingIOError:
                pass

    def close(self) -> None:
        self._socket.close()


@pytest.fixture(params=["path", "abstract"])
def systemd(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Systemd]:
    at = Systemd(f"@{os.getpid()}-{time.monotonic_ns()}" if request.param == "abstract" else str(tmp_path / "notify"))
    yield at
    at.close()


def test_all_lines_of_a_notification_arrive_in_one_message(systemd: Systemd) -> None:
    assert ServiceManager.from_environ(systemd.environ()).notify("READY=1", "STATUS=serving", "MAINPID=7")
    assert systemd.received() == (["READY=1", "STATUS=serving", "MAINPID=7"], [])


def test_a_reload_notification_contains_the_current_time(systemd: Systemd) -> None:
    before = time.monotonic_ns() // 1000
    ServiceManager.from_environ(systemd.environ()).notify("RELOADING=1")
    (first, second), _ = systemd.received()
    name, _, told = second.partition("=")
    assert (first, name) == ("RELOADING=1", "MONOTONIC_USEC")
    assert before <= int(told) <= time.monotonic_ns() // 1000


def test_a_status_is_always_one_line_of_limited_length(systemd: Systemd) -> None:
    ServiceManager.from_environ(systemd.environ()).notify("STATUS=refused:\nMAINPID=1\0" + "é" * 5000)
    (line,), _ = systemd.received()
    assert line.startswith("STATUS=refused: MAINPID=1 éé")
    assert len(line.encode()) <= 1000


@pytest.mark.parametrize("environ", [{}, {"NOTIFY_SOCKET": ""}, {"NOTIFY_SOCKET": "vsock:2:1234"}])
def test_calls_do_nothing_without_the_socket_of_the_service_manager(environ: dict[str, str]) -> None:
    service = ServiceManager.from_environ({**environ, "FDSTORE": "100"})
    assert not service.keeps_sockets
    assert not service.notify("READY=1")
    assert not service.store("a", [0])
    assert not service.remove("a")
    assert not service.wait_processed(PATIENCE)


def test_a_missing_or_silent_systemd_does_not_block_the_daemon(systemd: Systemd) -> None:
    service = ServiceManager.from_environ(systemd.environ(FDSTORE="10"))
    systemd.fill()
    assert not service.notify("READY=1")
    assert not service.store("a", [0])
    systemd.close()
    assert not service.notify("READY=1")


@pytest.mark.parametrize(("told", "keeps"), [("5000", True), ("0", False), ("", False), ("-1", False), ("many", False)])
def test_systemd_keeps_sockets_if_its_store_has_room(systemd: Systemd, told: str, keeps: bool) -> None:
    assert ServiceManager.from_environ(systemd.environ(FDSTORE=told)).keeps_sockets is keeps
    assert not ServiceManager.from_environ(systemd.environ()).keeps_sockets


def test_descriptors_are_stored_in_messages_that_linux_can_carry(systemd: Systemd) -> None:
    service = ServiceManager.from_environ(systemd.environ(FDSTORE="1000"))
    with socket.socket() as kept:
        many = [os.dup(kept.fileno()) for _ in range(DESCRIPTORS_PER_MESSAGE + 3)]
        assert service.store("web", many)
        arrived = []
        for count in (DESCRIPTORS_PER_MESSAGE, 3):
            lines, descriptors = systemd.received()
            assert lines == ["FDSTORE=1", "FDNAME=web", "FDPOLL=0"]
            assert len(descriptors) == count
            arrived += descriptors
        assert all(os.path.sameopenfile(descriptor, kept.fileno()) for descriptor in arrived)
        for descriptor in (*many, *arrived):
            os.close(descriptor)
    assert service.remove("web")
    assert systemd.received() == (["FDSTOREREMOVE=1", "FDNAME=web"], [])


@pytest.mark.ci
def test_a_service_can_wait_until_systemd_has_processed_its_messages(systemd: Systemd) -> None:
    service = ServiceManager.from_environ(systemd.environ())
    assert not service.wait_processed(0)
    _, (unread,) = systemd.received()
    os.close(unread)
    script = (
        "import sys; from balancer.daemon.handover.service_manager import ServiceManager\n"
        f"print(ServiceManager.from_environ({systemd.environ()!r}).wait_processed({PATIENCE}))"
    )
    with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE, text=True) as waiting:
        lines, (descriptor,) = systemd.received()
        assert lines == ["BARRIER=1"]
        assert waiting.poll() is None
        os.close(descriptor)
        assert waiting.communicate(timeout=PATIENCE)[0] == "True\n"


# ---- descriptors that systemd passes

TELL = """
import json, os, socket
from balancer.daemon.handover.service_manager import inherited
found = inherited(os.environ, os.getpid())
left = [name for name in os.environ if name.startswith("LISTEN")]
print(json.dumps([[name, os.get_inheritable(number), socket.socket(fileno=number).getsockname()[1]]
                  for name, number in found] + left))
"""


@pytest.mark.ci
@pytest.mark.real_part("systemd-socket-activate")
def test_descriptors_from_a_real_systemd_have_their_names_and_ports() -> None:
    ports = free_ports(2)
    command = ["systemd-socket-activate", *(f"--listen=127.0.0.1:{port}" for port in ports), "--fdname=web:admin"]
    with subprocess.Popen(
        [*command, sys.executable, "-c", TELL], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as started:
        until = time.monotonic() + PATIENCE
        while True:  # systemd starts the program at the first connection
            try:
                socket.create_connection(("127.0.0.1", ports[1])).close()
                break
            except ConnectionRefusedError:
                assert time.monotonic() < until
                time.sleep(0.01)
        said = started.communicate(timeout=PATIENCE)[0]
    assert said == f'[["web", false, {ports[0]}], ["admin", false, {ports[1]}]]\n'


@pytest.mark.parametrize(
    "environ",
    [
        {},
        {"LISTEN_PID": "1", "LISTEN_FDS": "5", "LISTEN_FDNAMES": "a"},
        {"LISTEN_PID": "7", "LISTEN_FDS": "0", "LISTEN_FDNAMES": ""},
        {"LISTEN_FDS": "1"},
        {"LISTEN_PID": "7", "LISTEN_PIDFDID": "12"},
    ],
    ids=["none", "another process", "no descriptor", "no process", "no count"],
)
def test_descriptors_for_another_process_are_ignored(environ: dict[str, str]) -> None:
    assert inherited(environ, 7) == []
    assert environ == {}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("environ", "says"),
    [
        ({"LISTEN_PID": "self", "LISTEN_FDS": "1"}, "LISTEN_PID is 'self'"),
        ({"LISTEN_PID": "7", "LISTEN_FDS": "-1"}, "LISTEN_FDS is '-1'"),
        ({"LISTEN_PID": "7", "LISTEN_FDS": "99999999999"}, "descriptor [0-9]+ is not open"),
    ],
)
def test_invalid_variables_are_refused_with_the_reason(environ: dict[str, str], says: str) -> None:
    script = (
        "import os; from balancer.daemon.handover.service_manager import InheritedError, inherited\n"
        f"os.closerange(3, 100)\ntry: inherited({environ!r}, 7)\nexcept InheritedError as error: print(error)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=PATIENCE, check=True)
    with pytest.raises(InheritedError, match=says):
        raise InheritedError(done.stdout)


@pytest.mark.ci
def test_descriptors_whose_names_do_not_match_are_refused() -> None:
    script = (
        "import os; from balancer.daemon.handover.service_manager import InheritedError, inherited\n"
        "os.dup2(0, 3); os.dup2(0, 4)\n"
        "print(inherited({'LISTEN_PID': '7', 'LISTEN_FDS': '2'}, 7))\n"
        "try: inherited({'LISTEN_PID': '7', 'LISTEN_FDS': '2', 'LISTEN_FDNAMES': 'a'}, 7)\n"
        "except InheritedError as error: print(error)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=PATIENCE, check=True)
    assert done.stdout == "[('unknown', 3), ('unknown', 4)]\nLISTEN_FDNAMES has 1 names for 2 descriptors\n"
