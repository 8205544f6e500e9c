import os
import resource
import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from balancer.telemetry import events, log_writer
from balancer.telemetry.access_log import AccessLog
from balancer.telemetry.log_writer import PIPE_BYTES
from tests.support.daemons.daemon import wait_until
from tests.unit.telemetry.test_access_line import line_of


def test_lines_arrive_complete_and_in_order(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    lines = [line_of(request_id=b"%d" % number) for number in range(5000)]
    log = AccessLog(str(path), lambda count, _: pytest.fail(f"dropped {count}"))
    for line in lines:
        log.append(line)
    log.close(10)
    assert path.read_bytes() == b"".join(lines)
    assert log.dropped == 0


def test_a_line_is_written_without_waiting_for_further_lines(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    log = AccessLog(str(path), lambda *_: None)
    for number in range(3):
        log.append(b"%d\n" % number)
        assert wait_until(lambda number=number: path.read_bytes().endswith(b"%d\n" % number), 10)
    log.close()


def test_after_a_reopen_lines_go_to_the_new_file_and_none_is_lost(tmp_path: Path) -> None:
    path, rotated = tmp_path / "access.log", tmp_path / "access.log.1"
    log = AccessLog(str(path), lambda *_: None)
    log.append(b"one\n")
    assert wait_until(lambda: path.read_bytes() == b"one\n", 10)
    path.rename(rotated)
    log.append(b"two\n")
    with capture_logs() as logged:
        log.reopen()
        assert wait_until(path.exists, 10)
        log.append(b"three\n")
        log.close(10)
    assert rotated.read_bytes() + path.read_bytes() == b"one\ntwo\nthree\n"
    assert path.read_bytes().endswith(b"three\n")
    assert [entry["event"] for entry in logged] == [events.ACCESS_LOG_REOPENED]


def test_a_reopen_that_fails_keeps_the_old_file(tmp_path: Path) -> None:
    folder = tmp_path / "logs"
    folder.mkdir()
    log = AccessLog(str(folder / "access.log"), lambda *_: None)
    moved = tmp_path / "moved"
    folder.rename(moved)
    with capture_logs() as logged:
        log.reopen()
        assert wait_until(lambda: bool(logged), 10)
    log.append(b"still here\n")
    log.close(10)
    assert logged[0]["event"] == events.ACCESS_LOG_REOPEN_FAILED
    assert (moved / "access.log").read_bytes() == b"still here\n"


def test_a_path_that_cannot_be_opened_is_an_error_at_the_start(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        AccessLog(str(tmp_path / "missing" / "access.log"), lambda *_: None)


@pytest.fixture
def pipe(tmp_path: Path) -> Iterator[tuple[str, int]]:
    """The path of a FIFO, and the descriptor of its reading end."""
    path = tmp_path / "fifo"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    yield str(path), reader
    os.close(reader)


def read_all(reader: int) -> bytes:
    """Read everything that is in the pipe now."""
    data = b""
    while True:
        try:
            part = os.read(reader, 65536)
        except BlockingIOError:
            return data
        if not part:
            return data
        data += part


def test_each_write_to_a_pipe_has_complete_lines_and_at_most_pipe_buf_bytes(
    pipe: tuple[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    path, reader = pipe
    written: list[bytes] = []
    write = os.write

    def recording(fd: int, data: bytes) -> int:
        written.append(bytes(data))
        return write(fd, data)

    monkeypatch.setattr(os, "write", recording)
    log = AccessLog(path, lambda *_: None)
    lines = [line_of(request_id=b"%d" % number) for number in range(100)]
    for line in lines:
        log.append(line)
    log.close(10)
    assert read_all(reader) == b"".join(lines)
    assert len(written) < 20
    assert all(len(chunk) <= PIPE_BYTES and chunk.endswith(b"\n") for chunk in written)


def test_a_stalled_reader_loses_lines_but_does_not_block_the_caller(pipe: tuple[str, int]) -> None:
    path, reader = pipe
    dropped: list[int] = []
    log = AccessLog(path, lambda count, _: dropped.append(count), queue_bytes=100_000)
    line = b"x" * 999 + b"\n"
    for _ in range(1000):
        log.append(line)
    assert sum(dropped) == log.dropped > 700
    log.close(0.2)
    kept = read_all(reader)
    assert set(kept.split(b"\n")) <= {line[:-1], b""}
    assert kept.count(b"\n") + sum(dropped) == 1000 == kept.count(b"\n") + log.dropped


def test_a_pipe_without_a_reader_is_logged_once_and_lost_lines_are_counted(pipe: tuple[str, int]) -> None:
    path, reader = pipe
    dropped: list[tuple[int, str]] = []
    with capture_logs() as logged:
        log = AccessLog(path, lambda *lost: dropped.append(lost))
        gone = os.dup(reader)
        os.dup2(os.open(os.devnull, os.O_RDONLY), reader)
        os.close(gone)
        for expected in range(1, 4):
            log.append(b"lost\n")
            assert wait_until(lambda expected=expected: log.dropped == expected, 10)
        log.close(10)
    assert (sum(count for count, _ in dropped), {reason for _, reason in dropped}) == (3, {"EPIPE"})
    assert [entry["event"] for entry in logged] == [events.ACCESS_LOG_WRITE_FAILED]


@pytest.fixture
def limit() -> Iterator[Callable[[int], None]]:
    """A function that limits the size of the files of this process. Longer writes are cut, as on a full disk."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    yield lambda size: resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    resource.setrlimit(resource.RLIMIT_FSIZE, before)
    signal.signal(signal.SIGXFSZ, handler)


def test_after_a_full_disk_the_log_continues_on_a_new_line(tmp_path: Path, limit: Callable[[int], None]) -> None:
    path = tmp_path / "access.log"
    lost: list[tuple[int, str]] = []
    with capture_logs() as logged:
        log = AccessLog(str(path), lambda *found: lost.append(found))
        other = AccessLog(str(path), lambda *_: None)  # the log of another worker
        limit(10)
        log.append(b"first\n")
        log.append(b"second\n")
        assert wait_until(lambda: log.dropped == 1, 10)
        log.append(b"third\n")
        assert wait_until(lambda: log.dropped == 2, 10)
        limit(1000)
        other.append(b"fourth\n")
        other.close(10)
        log.append(b"fifth\n")
        log.close(10)
    assert path.read_bytes() == b"first\nseco\nfourth\nfifth\n"
    assert lost == [(1, "EFBIG"), (1, "EFBIG")]
    assert [(entry["event"], entry.get("lost")) for entry in logged] == [
        (events.ACCESS_LOG_WRITE_FAILED, None),
        (events.ACCESS_LOG_WRITE_RECOVERED, 2),
    ]


def test_standard_output_stays_open_when_the_log_closes(capfd: pytest.CaptureFixture[str]) -> None:
    log = AccessLog("stdout", lambda *_: None)
    log.append(b"to stdout\n")
    log.reopen()
    log.close(10)
    os.write(1, b"still open\n")
    assert capfd.readouterr().out == "to stdout\nstill open\n"


def test_lines_wait_for_the_first_reader_of_a_fifo(tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "fifo")
    log = AccessLog(str(path), lambda count, _: pytest.fail(f"dropped {count}"))
    log.append(b"early\n")
    with path.open("rb") as reader:
        assert reader.readline() == b"early\n"
        log.close(10)


def test_a_disk_that_hangs_delays_neither_the_open_nor_the_close(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk, real_open, dropped = threading.Event(), os.open, []
    monkeypatch.setattr(os, "open", lambda *arguments: disk.wait(60) and real_open(*arguments))
    log = AccessLog(str(tmp_path / "access.log"), lambda *lost: dropped.append(lost), patience=0.0)
    log.append(b"lost\n")
    log.reopen()
    log.close(0.0)
    assert dropped == [(1, "queue_full")]
    disk.set()
    log._thread.join(60)


def test_a_partial_line_of_another_process_is_ended_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_writer, "_PAUSE", 0.0)
    path = tmp_path / "access.log"
    log = AccessLog(str(path), lambda *_: None)
    log.append(b"first\n")
    assert wait_until(lambda: path.read_bytes() == b"first\n", 10)
    with path.open("ab") as other:
        other.write(b"seco")
    log.append(b"third\n")
    log.close(10)
    assert path.read_bytes() == b"first\nseco\nthird\n"
