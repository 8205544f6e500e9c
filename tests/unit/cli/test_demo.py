"""The parts of `balancer demo` that need no daemon: the configuration, the ports, and the output of child processes."""

import os
import socket
import time
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from balancer.cli import demo, demo_clients
from balancer.cli.temporary_daemon import LOOPBACK, Output
from balancer.config.load import load
from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports

BINDS = ("127.0.0.1:8080", "127.0.0.1:0")


@pytest.mark.parametrize("folder", ["plain", "with space", 'with "quotes" # and: more'])
def test_the_configuration_is_valid_for_any_temporary_folder(tmp_path: Path, folder: str) -> None:
    (tmp_path / folder).mkdir()
    path = demo._write_configuration(tmp_path / folder, *BINDS, {"red": 40001, "green": 40002}, None)
    loaded = load(path.read_bytes(), "demo.yaml", {}, base=str(path.parent))
    assert loaded.warnings == []
    assert Path(str(loaded.config.runtime_dir)) == tmp_path / folder
    assert [(backend.name, backend.port) for backend in loaded.config.pools[0].backends] == [
        ("red", 40001),
        ("green", 40002),
    ]


@pytest.mark.parametrize(("uid", "user"), [(0, "root"), (1000, None)])
def test_a_demo_started_by_root_configures_root_as_its_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, uid: int, user: str | None
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    path = demo._write_configuration(tmp_path, *BINDS, {"red": 40001}, None)
    assert load(path.read_bytes(), "demo.yaml", {}).config.user == user


def test_a_requested_port_is_used_if_it_is_free() -> None:
    [port] = free_ports(1)
    assert demo._choose_bind(LOOPBACK, port, 1, "--port") == f"{LOOPBACK}:{port}"


def test_a_busy_port_is_an_error_if_the_user_chose_it_and_is_replaced_otherwise(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with pytest.raises(click.ClickException, match=f"port {port} .* --port"):
            demo._choose_bind(LOOPBACK, port, 1, "--port")
        assert demo._choose_bind(LOOPBACK, None, port, "--port") == f"{LOOPBACK}:0"
    assert f"port {port} is in use" in capsys.readouterr().out


def test_lines_are_found_no_matter_how_the_output_is_split() -> None:
    reader, writer = os.pipe()
    output = Output(reader)
    os.write(writer, b"one\ntw")
    assert output.line() == "one"
    with pytest.raises(TimeoutError):
        output.line(time.monotonic() + 0.01)
    os.write(writer, b"o\n\xff\n")
    os.close(writer)
    assert [output.line(), output.line(), output.line()] == ["two", "�", None]
    os.close(reader)


def test_an_available_line_is_returned_even_after_the_deadline() -> None:
    reader, writer = os.pipe()
    output = Output(reader)
    os.write(writer, b"one\ntwo\n")
    assert [output.line(), output.line(until=0.0)] == ["one", "two"]
    os.close(reader)
    os.close(writer)


@pytest.mark.parametrize("host", ["", "localhost", "::", "127.0.0.1:80"])
def test_the_host_must_be_an_ipv4_address(host: str) -> None:
    result = CliRunner().invoke(demo.command, ["--host", host])
    assert result.exit_code == 2
    assert "write an IPv4 address of this machine" in result.output


def test_the_clients_count_errors_silence_and_refusals_as_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server((LOOPBACK, 0)) as server:
        clients = demo_clients.Clients(f"{LOOPBACK}:{server.getsockname()[1]}")

        def one_waits() -> bool:
            clients.receive()
            return clients.waiting == 1

        clients.send()
        clients.send()
        with server.accept()[0] as first:
            first.sendall(b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n")
            assert wait_until(one_waits, 10)
        monkeypatch.setattr(demo_clients, "PATIENCE", 0.0)
        clients.receive()
    monkeypatch.undo()
    clients.send()
    assert (clients.take_answers(), clients.waiting) == ({"failed": 3}, 0)
