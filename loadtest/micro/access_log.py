"""What an access log line costs: on the loop thread (the goal: at most 1.5 us), and in all with its writer. Then what a
line costs in each format that users can choose.

The two are measured apart. Loop thread: CPU time of this thread for formatting and appending, without the writer's.
In all: CPU time of the process until the last line is written, to a file and to a pipe that somebody reads.
"""

import os
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import click

from balancer.protocols.http1.message import RequestHead
from balancer.telemetry.access_line import COMPILED, ENDINGS, escape, format_line, head_of
from balancer.telemetry.access_log import AccessLog
from balancer.telemetry.line_formats import compile_format
from balancer.telemetry.logged_request import LoggedRequest
from tests.support.samples.logged_requests import logged_request

HEAD = head_of("web", "everything", "web")
BACKEND = escape("127.0.0.1:9001")
ENDING = ENDINGS["ok"]
PACE = 50e-6  # seconds between two lines: 20,000 requests a second
ROUNDS = 5  # the best counts: the others tell of the machine's other work
TARGET = b"/api/v1/orders/12345?user=77&sort=asc"
REQUEST_ID = b"0f8fad5bd9cb469fa16570867728950e"


# The common exchange, over a reused upstream connection: every argument of `format_line` but the time.
FIELDS = (
    REQUEST_ID, b"192.0.2.17", HEAD, BACKEND, 1, b"GET", TARGET, 200, ENDING, 412, 318, -1.0, 0.00123, 0.00131,
)  # fmt: skip


AGENT = b"Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/120.0.0.0 Safari/537.36"
RAW = (
    b"GET %b HTTP/1.1\r\nHost: shop.example\r\nUser-Agent: %b\r\nAccept: text/html,application/xhtml+xml,*/*;q=0.8\r\n"
    b"Accept-Language: en-US,en;q=0.5\r\nAccept-Encoding: gzip, deflate, br\r\nReferer: https://shop.example/cart\r\n\r\n"
) % (TARGET, AGENT)
FORMATS: dict[str, tuple[str, tuple[tuple[str, str], ...]]] = {
    "json, all fields": ("json", ()),
    "json, 5 fields": (
        "json",
        (
            *((name, f"{{{name}}}") for name in ("time", "client", "status", "total_ms")),
            ("user_agent", "{header.User-Agent}"),
        ),
    ),
    "logfmt": ("logfmt", ()),
    "common": ("common", ()),
    "combined": ("combined", ()),
    "text of 8 values": (
        '{client} [{time}] "{request}" {status} {body_bytes_out} {total_s} {backend_address} "{header.User-Agent}"',
        (),
    ),
}


def logged(now: float) -> LoggedRequest:
    head = RequestHead(RAW, RAW.index(b"\r"), b"GET", TARGET, 1)
    return logged_request(now=now, request_id=REQUEST_ID, target=TARGET, head=head)


def print_format(name: str, count: int) -> None:
    """Print what a line costs in a format, and what it costs if only the functions in Python make it."""
    now = time.time()
    compiled = compile_format(*FORMATS[name])
    one = logged(now)
    values = compiled.values_of(one)

    def line_at(moment: float) -> bytes:
        one.now = moment
        return compiled.line(one)

    whole = best(line_at, now, count)
    twin = best(lambda _: compiled.line_twin(values), now, count // 10)
    print(f"{name}: {len(compiled.line(one))} bytes, {whole:6.2f} us/line, in Python alone {twin:6.2f} us/line")


def best(work: Callable[[float], object], now: float, count: int) -> float:
    """CPU microseconds of one call, whose argument is the time of a request."""

    def repeat() -> None:
        for index in range(count):
            work(now + index * PACE)

    return min(thread_microseconds(repeat, count) for _ in range(ROUNDS))


def thread_microseconds(work: Callable[[], None], count: int) -> float:
    """CPU microseconds of this thread per line."""
    start = time.thread_time()
    work()
    return (time.thread_time() - start) / count * 1e6


def log_lines(log: AccessLog, count: int) -> None:
    """Lines at a pace that the queue can hold: the writer gets its turn every thousand."""
    now = time.time()
    for start in range(0, count, 1000):
        for index in range(start, min(start + 1000, count)):
            log.append(format_line(now + index * PACE, *FIELDS))
        time.sleep(0.005)


def process_microseconds(path: str, count: int) -> tuple[float, float, int]:
    """(of the loop thread, of the whole process) CPU microseconds per line, and lines dropped."""
    dropped: list[int] = []
    before = time.process_time()
    log = AccessLog(path, lambda lines, reason: dropped.append(lines))
    loop_thread = thread_microseconds(lambda: log_lines(log, count), count)
    log.close(10.0)
    return loop_thread, (time.process_time() - before) / count * 1e6, sum(dropped)


def to_a_pipe(count: int) -> tuple[float, float, int]:
    """The same through standard output, read by a child so that the reader's work is not ours."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(writer)
        while os.read(reader, 65536):
            pass
        os._exit(0)
    os.close(reader)
    saved = os.dup(1)
    os.dup2(writer, 1)
    os.close(writer)
    try:
        return process_microseconds("stdout", count)
    finally:
        os.dup2(saved, 1)
        os.close(saved)
        os.waitpid(child, 0)


@click.command(help=__doc__)
@click.argument("count", default=200_000, type=click.IntRange(4), metavar="[LINES]")
def main(count: int) -> None:
    now = time.time()

    def format_only() -> None:
        for index in range(count):
            format_line(now + index * PACE, *FIELDS)

    print(f"line: {len(format_line(now, *FIELDS))} bytes, {count} lines, made in {'C' if COMPILED else 'Python'}")
    alone = min(thread_microseconds(format_only, count) for _ in range(ROUNDS))
    print(f"format_line alone {alone:6.2f} us/line")
    with tempfile.TemporaryDirectory() as folder:
        path = str(Path(folder) / "access.log")
        rows = {
            "file": min(process_microseconds(path, count) for _ in range(ROUNDS)),
            "pipe": min(to_a_pipe(count) for _ in range(ROUNDS)),
        }
    for name, (loop_thread, whole, dropped) in rows.items():
        print(f"{name}: loop thread {loop_thread:6.2f} us/line, whole process {whole:6.2f} us/line, dropped {dropped}")
    for name in FORMATS:
        print_format(name, count // 4)
