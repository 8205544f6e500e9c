"""What the protocols of the data path can expect of a transport, from the socket layer and from uvloop.

Where the two differ, a test says so. `unopened` checks for each test that `connection_lost` comes once and last, and
that no socket stays open.
"""

import asyncio
import errno
import gc
import os
import resource
import select
import socket
import ssl
import sys
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import pairwise, product
from pathlib import Path
from random import Random
from typing import Any

import pytest

from balancer.transport.sockets.acceptor import Acceptor, accept_socket
from balancer.transport.sockets.layer.extension import MISSING, TLS_MISSING
from balancer.transport.sockets.lingering import end_after_delivery
from balancer.transport.sockets.salvage import deliver_rest, salvage_for
from balancer.transport.sockets.socket_state import RESET, descriptor_of
from balancer.transport.sockets.transports import allow_half_close, room_of, take_write_delay
from tests.support.network.bystanders import Bystanders
from tests.support.network.readable import is_readable
from tests.support.network.tls_records import HANDSHAKE
from tests.support.network.transport_link import PATIENCE, Case, Link, User, linked, unopened
from tests.support.network.wire_peer import (
    BAD_RECORD_MAC,
    CLOSE_NOTIFY,
    FATAL,
    INTERNAL_ERROR,
    NO_RENEGOTIATION,
    TICKET,
    WARNING,
)

LARGE = Random(1).randbytes(1 << 20)  # more than the kernel takes after `narrow`, and more than one read
MADE, EOF, LOST = "connection_made", "eof_received", "connection_lost"


def cases(
    *versions: str, roles: tuple[str, ...] = ("server", "client"), kinds: tuple[str, ...] = ("layer", "uvloop")
) -> pytest.MarkDecorator:
    def marked(case: Case) -> Any:
        missing = (TLS_MISSING if case.tls else MISSING) if case.kind == "layer" else ""
        marks = [pytest.mark.skip(reason=missing)] if missing else []
        is_further = case.tls == "1.2" and "1.3" in versions
        return pytest.param(case, id=str(case), marks=[*marks, pytest.mark.ci] if is_further else marks)

    rows = product(kinds, versions, roles)
    return pytest.mark.parametrize("case", [marked(Case(*row)) for row in rows])


every_case, plain, with_tls = cases("", "1.2", "1.3"), cases(""), cases("1.2", "1.3")
# For properties in which neither the role nor the version of TLS has a part.
as_server, as_client = cases("", "1.3", roles=("server",)), cases("", "1.3", roles=("client",))
only_layer = partial(cases, roles=("client",), kinds=("layer",))


def pause(user: User) -> None:
    user.transport.pause_reading()


def narrow(link: Link) -> None:
    """Keep the kernel's buffers for our writes small, and let the peer stop reading."""
    link.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 100_000)
    link.peer.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 100_000)
    link.peer.reads = False


def await_reset(transport: asyncio.BaseTransport) -> None:
    """Block the event loop until the kernel has the peer's reset."""
    poll = select.poll()
    poll.register(transport.get_extra_info("socket").fileno(), select.POLLHUP)
    assert poll.poll(PATIENCE * 1000)


@contextmanager
def no_collections() -> Iterator[None]:
    """A worker collects garbage rarely. Inside, the youngest generation has exactly the new objects."""
    gc.collect(0)
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


async def end_in_order(link: Link) -> None:
    """Let the peer send a FIN, or a close_notify with TLS."""
    await link.until(lambda: not link.peer.unsent)
    if link.case.tls:
        link.peer.put(link.peer.alert(WARNING, CLOSE_NOTIFY))
    else:
        link.peer.send_fin()


async def exchange(link: Link) -> None:
    link.peer.send(b"ping")
    link.transport.write(b"pong")
    await link.until(lambda: link.user.data.endswith(b"ping") and link.peer.received.endswith(b"pong"))


# ---- reading and writing


@only_layer("1.2", "1.3")
async def test_a_large_write_is_encrypted_only_as_fast_as_the_peer_reads(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        shared = LARGE[1:]
        references = sys.getrefcount(shared)
        for part in (shared, b"small", bytearray(LARGE), shared):
            link.transport.write(part)
        assert sys.getrefcount(shared) >= references + 2
        assert link.transport.get_write_buffer_size() > 2 * len(LARGE)
        del part
        link.transport.close()
        link.peer.reads = True
        await link.until(lambda: len(link.peer.received) >= 3 * len(LARGE) + 3)
        assert link.peer.received == shared + b"small" + LARGE + shared
        assert sys.getrefcount(shared) == references


@only_layer("", "1.3")
async def test_the_room_shrinks_while_the_peer_reads_nothing(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        assert 100_000 < room_of(link.transport) <= 200_000
        link.transport.write(LARGE)
        assert room_of(link.transport) == 32 * 1024


@only_layer("", "1.3")
async def test_the_protocol_can_limit_the_reads_of_a_large_body(case: Case) -> None:
    async with linked(case) as link:
        totals = [0]
        link.user.on["data_received"] = lambda user: totals.append(len(user.data))
        link.user.read_size = lambda: 20_000
        link.peer.send(LARGE)
        await link.until(lambda: len(link.user.data) == len(LARGE))
        sizes = [later - earlier for earlier, later in pairwise(totals)]
        record = 16 * 1024 if case.tls else 0  # it may have begun in an earlier read
        after_large = [size for before, size in pairwise(sizes) if before >= 16 * 1024 + record]
        assert all(size <= 20_000 + record for size in after_large)
        assert max(sizes) <= 72 * 1024 + record


@every_case
async def test_data_arrives_in_order_wherever_the_wire_is_split(case: Case) -> None:
    async with linked(case) as link:
        for byte in link.peer.sealed(b"three records", size=5):
            link.peer.put(bytes([byte]))
            await asyncio.sleep(0)
        link.peer.send(LARGE)
        await link.until(lambda: len(link.user.data) >= 13 + len(LARGE))
        assert link.user.data == b"three records" + LARGE


@every_case
async def test_a_full_buffer_pauses_the_writer_once_and_loses_nothing(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        link.transport.set_write_buffer_limits(50_000)
        parts = [LARGE, *(b"%d," % number for number in range(300)), b"", bytearray(b"array"), memoryview(LARGE)[5:99]]
        for part in parts:
            link.transport.write(part)
        await link.settle()
        if case.kind == "uvloop" and case.tls:  # it counts only what it has not given to its plain transport
            link.transport.write(LARGE)
            parts.append(LARGE)
        await link.until(lambda: "pause_writing" in link.user.calls)
        assert link.transport.get_write_buffer_size() > 50_000
        link.peer.send(b"reading goes on")
        await link.until(lambda: link.user.data == b"reading goes on")
        link.peer.reads = True
        await link.until(lambda: len(link.peer.received) >= sum(map(len, parts)))
        assert link.peer.received == b"".join(parts)
        assert link.user.calls == [MADE, "pause_writing", "resume_writing"]
        assert link.transport.get_write_buffer_size() == 0


@cases("", roles=("server",))
async def test_only_the_layer_copies_memory_that_can_change(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        memory = bytearray(LARGE)
        link.transport.write(memory)
        memory[-4:] = b"late"
        link.peer.reads = True
        await link.until(lambda: len(link.peer.received) == len(LARGE))
        assert link.peer.received[-4:] == (LARGE[-4:] if case.kind == "layer" else b"late")


@every_case
async def test_data_that_comes_with_the_end_of_the_handshake_arrives(case: Case) -> None:
    async with linked(case, greeting=b"at once") as link:
        await link.until(lambda: link.user.data == b"at once")
        await exchange(link)


@as_server
async def test_urgent_data_is_left_out_and_does_not_hold_up_what_follows(case: Case) -> None:
    async with linked(case) as link:
        link.peer.send(b"before ")
        link.peer.sock.send(b"!", socket.MSG_OOB)
        link.peer.send(b"after")
        await link.until(lambda: link.user.data == b"before after")


@plain
async def test_a_protocol_with_a_buffer_can_take_over_and_give_back(case: Case) -> None:
    class Small:
        buffer = bytearray(4)

        def get_buffer(self, sizehint: int) -> bytearray:
            return self.buffer

        def buffer_updated(self, size: int) -> None:
            parts.append(bytes(self.buffer[:size]))
            if len(parts) == 2:
                link.transport.set_protocol(link.user)

    parts: list[bytes] = []
    async with linked(case) as link:
        link.transport.set_protocol(Small())
        link.peer.send(b"one two and the rest")
        await link.until(lambda: link.user.data)
        assert (parts, link.user.data) == ([b"one ", b"two "], b"and the rest")


# ---- deferred writes


async def write_in_busy_turn(link: Link, then: Callable[[], object]) -> None:
    """Write b"first", which must be deferred, and call `then` directly afterwards."""
    layer: Any = link.transports
    was_sent: list[bool] = []

    def act() -> None:
        link.transport.write(b"first")
        was_sent.append(link.peer.pump())
        then()

    await link.settle()
    with closing(Bystanders(layer.adopt)) as bystanders:
        bystanders.wake(act)
        await link.until(lambda: was_sent)
    assert was_sent == [False]


@only_layer("", "1.3")
@pytest.mark.parametrize("method", ["is_closing", "write_eof", "close", "abort"])
async def test_a_deferred_write_arrives_whatever_follows_it(case: Case, method: str) -> None:
    async with linked(case) as link:
        allow_half_close(link.transport)
        await write_in_busy_turn(link, getattr(link.transport, method))
        await link.until(lambda: link.peer.received == b"first")


@only_layer("", "1.3")
@pytest.mark.parametrize("size", [1, 20_000])
async def test_no_write_overtakes_a_deferred_one(case: Case, size: int) -> None:
    async with linked(case) as link:
        await write_in_busy_turn(link, partial(link.transport.write, LARGE[:size]))
        await link.until(lambda: link.peer.received == b"first" + LARGE[:size])


@only_layer("")
@pytest.mark.parametrize("method", ["fileno", "takes_direct_output", "get_write_buffer_size"])
async def test_a_question_about_the_output_sends_a_deferred_write(case: Case, method: str) -> None:
    async with linked(case) as link:
        descriptor = descriptor_of(link.transport)

        def write_directly() -> None:
            getattr(link.transport, method)()
            os.write(descriptor, b" second")

        await write_in_busy_turn(link, write_directly)
        await link.until(lambda: link.peer.received == b"first second")


@only_layer("")
async def test_a_deferred_write_that_the_kernel_refuses_pauses_the_writer(case: Case, tmp_path: Path) -> None:
    async with linked(case, address=str(tmp_path / "s")) as link:
        link.peer.reads = False
        link.transport.set_write_buffer_limits(1)
        with suppress(BlockingIOError):
            while True:
                os.write(descriptor_of(link.transport), LARGE)
        await write_in_busy_turn(link, lambda: None)
        assert link.user.calls == [MADE, "pause_writing"]
        link.peer.reads = True
        await link.until(lambda: link.peer.received.endswith(b"first") and "resume_writing" in link.user.calls)


@only_layer("", "1.3")
async def test_a_deferred_write_that_fails_ends_the_connection(case: Case) -> None:
    async with linked(case) as link:
        await write_in_busy_turn(link, link.peer.reset)
        await link.until(lambda: link.user.lost)
        assert isinstance(link.user.error, ConnectionError)


@only_layer("")
async def test_the_delay_of_a_write_in_a_blocked_process_is_told_once(case: Case) -> None:
    async with linked(case) as link:
        await write_in_busy_turn(link, partial(time.sleep, 0.05))
        assert take_write_delay(link.transport) > 0.02
        assert take_write_delay(link.transport) == 0


@only_layer("")
async def test_more_writes_than_a_batch_holds_arrive(case: Case) -> None:
    async with unopened(case) as link:
        layer: Any = link.transports
        with closing(Bystanders(layer.adopt, 40)) as bystanders:
            bystanders.wake(lambda: [transport.write(b"news") for transport in bystanders.transports])
            await link.settle()
            assert {peer.recv(100) for peer in bystanders.peers} == {b"news"}


# ---- pauses


@every_case
async def test_data_and_the_end_wait_while_reading_is_paused(case: Case) -> None:
    async with linked(case) as link:
        pause(link.user)
        link.peer.send(LARGE[:40_000])
        await end_in_order(link)
        await link.settle()
        assert (link.user.data, link.user.calls) == (b"", [MADE])
        link.transport.resume_reading()
        assert link.user.data == b""  # a protocol is not entered again
        await link.until(lambda: link.user.lost)
        assert (link.user.data, link.user.calls, link.user.error) == (LARGE[:40_000], [MADE, EOF, LOST], None)


@as_server
async def test_a_reader_that_pauses_after_each_read_gets_everything(case: Case) -> None:
    def pause_briefly(user: User) -> None:
        pause(user)
        asyncio.get_running_loop().call_soon(lambda: user.transport.is_closing() or user.transport.resume_reading())

    async with linked(case, User(data_received=pause_briefly)) as link:
        link.peer.send(LARGE)
        await end_in_order(link)
        await link.until(lambda: link.user.lost)
        assert (link.user.data, link.user.calls) == (LARGE, [MADE, EOF, LOST])


@with_tls
async def test_only_the_layer_holds_back_a_close_notify_that_came_with_the_last_data(case: Case) -> None:
    async with linked(case, User(data_received=pause)) as link:
        link.peer.put(link.peer.sealed(b"last") + link.peer.alert(WARNING, CLOSE_NOTIFY))
        await link.until(lambda: link.user.data)
        if case.kind == "layer":
            await link.settle()
            assert link.user.calls == [MADE]
            link.transport.resume_reading()
        await link.until(lambda: link.user.lost)
        assert (link.user.data, link.user.calls) == (b"last", [MADE, EOF, LOST])


@as_server
async def test_a_reset_during_a_pause_is_reported_behind_the_data(case: Case) -> None:
    async with linked(case) as link:
        pause(link.user)
        link.peer.send(b"last")
        link.peer.reset()
        await_reset(link.transport)
        link.transport.resume_reading()
        await link.until(lambda: link.user.lost)
        assert link.user.data == b"last"
        assert link.user.calls == [MADE, LOST]
        assert isinstance(link.user.error, ConnectionResetError)


@as_server
async def test_only_plain_uvloop_ignores_a_pause_in_connection_made(case: Case) -> None:
    async with linked(case, User(connection_made=pause), greeting=b"early") as link:
        if case.kind == "layer" or case.tls:
            await link.settle()
            assert link.user.data == b""
            link.transport.resume_reading()
        await link.until(lambda: link.user.data == b"early")


# ---- ends


@every_case
async def test_close_sends_all_data_and_then_the_end(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        link.transport.write(LARGE)
        link.transport.close()
        assert link.transport.is_closing()
        await link.settle()
        assert not link.user.lost
        link.peer.reads = True
        if case.tls:  # the transport waits for the answer, and drops content meanwhile
            await link.until(lambda: link.peer.alerts == [CLOSE_NOTIFY])
            link.peer.send(b"unwanted")
            await link.settle()
            assert not link.user.lost
            await end_in_order(link)
        await link.until(lambda: link.user.lost and link.peer.end)
        assert (link.peer.received, link.peer.end, link.user.data, link.user.error) == (LARGE, "FIN", b"", None)


@as_server
async def test_abort_drops_unsent_data_and_looks_like_a_fin(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        link.transport.write(LARGE)
        link.transport.abort()
        assert not link.user.lost  # a protocol is not entered again
        link.peer.reads = True
        await link.until(lambda: link.user.lost and link.peer.end)
        assert (link.peer.end, link.peer.alerts, link.user.error) == ("FIN", [], None)
        assert len(link.peer.received) < len(LARGE)
        assert LARGE.startswith(link.peer.received)


@as_server
async def test_abort_resets_if_the_socket_does_not_linger(case: Case) -> None:
    async with linked(case) as link:
        link.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        link.transport.abort()
        await link.until(lambda: link.peer.end == "reset")


@every_case
async def test_a_reset_ends_the_connection_with_an_error(case: Case) -> None:
    async with linked(case) as link:
        link.peer.reset()
        await link.until(lambda: link.user.lost)
        assert link.user.calls == [MADE, LOST]
        assert isinstance(link.user.error, ConnectionResetError)


@as_server
async def test_a_reset_ends_a_connection_that_only_waits_to_write(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        pause(link.user)
        link.transport.write(LARGE)
        await link.settle()
        link.peer.reset()
        await link.until(lambda: link.user.lost)
        assert isinstance(link.user.error, ConnectionError)


@plain
async def test_a_protocol_can_go_on_writing_after_the_fin_of_its_peer(case: Case) -> None:
    async with linked(case) as link:
        link.user.stays_open = True
        link.peer.send_fin()
        await link.until(lambda: EOF in link.user.calls)
        link.transport.write(b"answer")
        await link.until(lambda: link.peer.received == b"answer")
        assert link.user.calls == [MADE, EOF]
        pause(link.user)
        link.transport.resume_reading()
        await link.until(lambda: link.user.calls == [MADE, EOF, EOF])


@cases("", roles=("server",))
async def test_resuming_in_eof_received_does_not_repeat_the_end(case: Case) -> None:
    async with linked(case, User(eof_received=lambda user: user.transport.resume_reading())) as link:
        link.user.stays_open = True
        link.peer.send_fin()
        await link.until(lambda: EOF in link.user.calls)
        await link.settle()
        assert link.user.calls == [MADE, EOF]


@plain
async def test_write_eof_follows_the_unsent_data_and_reading_goes_on(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        assert link.transport.can_write_eof()
        link.transport.write(LARGE)
        link.transport.write_eof()
        with pytest.raises(RuntimeError):
            link.transport.write(b"more")
        link.peer.reads = True
        await link.until(lambda: link.peer.end)
        assert (link.peer.received, link.peer.end) == (LARGE, "FIN")
        link.peer.send(b"answer")
        await link.until(lambda: link.user.data == b"answer")


@as_server
async def test_only_plain_uvloop_raises_for_a_write_after_connection_lost(case: Case) -> None:
    async with linked(case) as link:
        link.transport.abort()
        await link.until(lambda: link.user.lost)
        if case.kind == "uvloop" and not case.tls:
            with pytest.raises(RuntimeError):
                link.transport.write(b"late")
        else:
            link.transport.write(b"late")
        link.transport.close()
        link.transport.abort()


async def write_in_vain(link: Link, *, in_order: bool = False) -> None:
    """The peer sends a last message and resets, while reading is paused. Then a write fails."""
    pause(link.user)
    link.peer.send(b"refused")
    if in_order:
        await end_in_order(link)
    link.peer.reset()
    await_reset(link.transport)
    link.transport.write(b"upload")


@cases("", "1.2", "1.3", roles=("client",))
@pytest.mark.parametrize("in_order", [False, True])
async def test_input_that_came_before_a_failed_write_is_delivered(case: Case, in_order: bool) -> None:
    """The layer waits until reading resumes. With uvloop, the protocol must call `deliver_rest`."""

    def take_rest(user: User) -> None:
        if deliver_rest(user.transport, user.data.extend, user.error, salvage):
            user.calls.insert(-1, EOF)

    async with linked(case, User(connection_lost=take_rest)) as link:
        salvage = salvage_for(link.transport) if case.tls else None
        await write_in_vain(link, in_order=in_order)
        if case.kind == "layer":
            await link.settle()
            assert (link.user.data, link.user.calls) == (b"", [MADE])
            link.transport.resume_reading()
        await link.until(lambda: link.user.lost)
        if salvage is not None:
            salvage.close()
        assert isinstance(link.user.error, ConnectionError)
        assert (link.user.data, link.user.calls) == (b"refused", [MADE, EOF, LOST] if in_order else [MADE, LOST])


@only_layer("", "1.3")
async def test_a_failed_write_frees_a_writer_that_waits(case: Case) -> None:
    async with linked(case, User(resume_writing=lambda user: user.transport.resume_reading())) as link:
        narrow(link)
        link.transport.write(LARGE)
        await write_in_vain(link)
        await link.until(lambda: link.user.lost)
        assert (link.user.data, link.user.calls) == (b"refused", [MADE, "pause_writing", "resume_writing", LOST])


@only_layer("")
async def test_a_protocol_can_do_without_the_input_before_a_failed_write(case: Case) -> None:
    class Indifferent(User):
        needs_last_input = False

    async with linked(case, Indifferent()) as link:
        await write_in_vain(link)
        await link.until(lambda: link.user.lost)
        assert link.user.data == b""


@only_layer("1.2")
async def test_the_layer_also_keeps_a_response_that_came_with_the_handshake(case: Case) -> None:
    def write_at_once(user: User) -> None:
        link.peer.reset()
        await_reset(user.transport)
        user.transport.write(b"upload")

    async with unopened(case, User(connection_made=write_at_once)) as link:
        await link.begin(b"refused")
        await link.until(lambda: link.user.lost)
        assert link.user.data == b"refused"


@only_layer("")
async def test_a_peer_that_sends_and_resets_before_the_connect_is_noticed_is_heard(case: Case) -> None:
    async with unopened(case) as link:
        opening = link.connect()
        await asyncio.sleep(0)
        link.listener.settimeout(PATIENCE)
        link.meet(link.listener.accept()[0], b"too many clients")
        link.peer.reset()
        await opening
        await link.until(lambda: link.user.lost)
        assert (link.user.data, link.user.calls) == (b"too many clients", [MADE, LOST])


@cases("", "1.3", roles=("server",))
@pytest.mark.parametrize("reset", [False, True])
async def test_an_end_can_wait_for_a_slow_peer_that_still_sends(case: Case, reset: bool) -> None:
    async with linked(case) as link:
        narrow(link)
        pause(link.user)
        link.transport.write(LARGE)
        link.peer.send(LARGE)
        waits = end_after_delivery(link.transport, link.user.connection_lost, reset=reset)
        assert waits == (case.kind == "layer" or not case.tls)
        if waits:
            await link.until(lambda: not link.peer.unsent)
            link.peer.reads = True
            await link.until(lambda: link.user.lost and link.peer.end)
            assert (link.peer.received, link.peer.end) == (LARGE, "reset" if reset else "FIN")
            assert link.peer.alerts == ([CLOSE_NOTIFY] if case.tls and not reset else [])


@as_server
@pytest.mark.parametrize("call", ["data_received", EOF])
async def test_an_exception_of_a_protocol_is_reported_and_ends_its_connection(case: Case, call: str) -> None:
    error = ValueError("a bug")

    def fail(user: User) -> None:
        raise error

    async with linked(case, User(**{call: fail})) as link:
        link.peer.send(b"data")
        await end_in_order(link)
        await link.until(lambda: link.user.lost and link.peer.end)
        assert link.user.error is error
        assert link.reported.pop() is error


@as_client
async def test_a_lost_transport_lets_go_of_its_protocol(case: Case) -> None:
    with no_collections():
        async with linked(case) as link:
            second = User()
            second.transport, alive = link.transport, weakref.ref(second)
            second.on[LOST] = lambda _: link.user.connection_lost(None)
            link.transport.set_protocol(second)
            del second
            link.transport.abort()
            await link.until(lambda: alive() is None)


# ---- TLS


@with_tls
async def test_a_close_notify_is_an_end_and_is_answered(case: Case) -> None:
    async with linked(case) as link:
        link.user.stays_open = True  # without effect, unless `allow_half_close` was called
        assert not link.transport.can_write_eof()
        assert link.transport.get_extra_info("ssl_object").version() == f"TLSv{case.tls}"
        await end_in_order(link)
        await link.until(lambda: link.user.lost and link.peer.end)
        assert (link.user.calls, link.user.error, link.peer.alerts) == ([MADE, EOF, LOST], None, [CLOSE_NOTIFY])


@with_tls
async def test_a_bare_fin_is_no_end_of_the_content(case: Case) -> None:
    async with linked(case) as link:
        link.peer.put(link.peer.sealed(b"whole") + link.peer.sealed(b"cut short")[:-1])
        link.peer.send_fin()
        await link.until(lambda: link.user.lost)
        assert (link.user.data, link.user.calls, link.user.error) == (b"whole", [MADE, LOST], None)


@with_tls
@pytest.mark.parametrize("is_bare", [False, True])
async def test_only_the_layer_can_write_after_the_end_of_its_peer(case: Case, is_bare: bool) -> None:
    async with linked(case) as link:
        allow_half_close(link.transport)
        assert link.transport.can_write_eof() == (case.kind == "layer")
        if case.kind == "layer":
            link.user.stays_open = True
            link.peer.send_fin() if is_bare else await end_in_order(link)
            await link.until(lambda: EOF in link.user.calls)
            link.transport.write(b"answer")
            link.transport.close()
            await link.until(lambda: link.user.lost and link.peer.end)
            assert (link.peer.received, link.peer.alerts, link.user.error) == (b"answer", [CLOSE_NOTIFY], None)


@only_layer("1.2", "1.3")
async def test_the_layer_reads_on_after_its_close_notify(case: Case) -> None:
    async with linked(case) as link:
        narrow(link)
        allow_half_close(link.transport)
        link.transport.write(LARGE)
        link.transport.write_eof()
        link.peer.reads = True
        await link.until(lambda: link.peer.end)
        assert (link.peer.received, link.peer.alerts, link.peer.end) == (LARGE, [CLOSE_NOTIFY], "FIN")
        link.peer.send(b"answer")
        await end_in_order(link)
        await link.until(lambda: link.user.lost)
        assert (link.user.data, link.user.calls[-2:], link.user.error) == (b"answer", [EOF, LOST], None)


@only_layer("1.3")
@pytest.mark.parametrize("content", [b"", LARGE], ids=["nothing", "content"])
async def test_output_waits_for_a_session_ticket_that_has_arrived_in_part(case: Case, content: bytes) -> None:
    async with linked(case) as link:
        link.peer.put(link.peer.sealed(b"before") + link.peer.sealed(TICKET[:20], HANDSHAKE))
        await link.until(lambda: link.user.data)
        allow_half_close(link.transport)
        link.transport.write(content[:5])
        link.transport.write(content[5:])
        link.transport.write_eof()
        assert link.transport.get_write_buffer_size() == len(content)
        link.peer.put(link.peer.sealed(TICKET[20:], HANDSHAKE))
        await link.until(lambda: link.peer.end)
        assert (link.peer.received, link.peer.alerts) == (content, [CLOSE_NOTIFY])
        assert link.user.calls == ([MADE, "pause_writing", "resume_writing"] if content else [MADE])


@with_tls
async def test_a_fatal_alert_ends_the_connection_with_its_reason(case: Case) -> None:
    async with linked(case) as link:
        link.peer.put(link.peer.alert(FATAL, INTERNAL_ERROR))
        await link.until(lambda: link.user.lost)
        assert link.user.calls == [MADE, LOST]
        assert isinstance(link.user.error, ssl.SSLError)
        assert link.user.error.reason == "TLSV1_ALERT_INTERNAL_ERROR"


@with_tls
async def test_a_damaged_record_ends_the_connection_and_only_the_layer_sends_the_alert(case: Case) -> None:
    async with linked(case) as link:
        record = link.peer.sealed(b"forged")
        link.peer.put(record[:-1] + bytes([record[-1] ^ 1]) + link.peer.sealed(b"behind it"))
        await link.until(lambda: link.user.lost and link.peer.end)
        assert (link.user.data, link.user.calls) == (b"", [MADE, LOST])
        assert isinstance(link.user.error, ssl.SSLError)
        assert link.user.error.reason in ("DECRYPTION_FAILED_OR_BAD_RECORD_MAC", "RECORD_LAYER_FAILURE")  # by version
        assert link.peer.alerts == ([BAD_RECORD_MAC] if case.kind == "layer" else [])


@cases("1.3")
async def test_both_directions_go_on_after_key_updates(case: Case) -> None:
    async with linked(case) as link:
        peer = link.peer
        peer.put(peer.sealed(b"a") + peer.key_update(requests_ours=False) + peer.sealed(b"") + peer.sealed(b"b"))
        peer.put(peer.key_update(requests_ours=True) + peer.sealed(b"c"))
        await link.until(lambda: link.user.data == b"abc")
        await exchange(link)
        assert peer.key_updates == 1


HELLO_REQUEST = bytes(4)  # asks a client of TLS 1.2 to renegotiate


@cases("1.2", roles=("client",))
async def test_a_renegotiation_is_declined_and_the_connection_goes_on(case: Case) -> None:
    async with linked(case) as link:
        link.peer.put(link.peer.sealed(HELLO_REQUEST, HANDSHAKE))
        await link.until(lambda: link.peer.alerts == [NO_RENEGOTIATION])
        await exchange(link)


@cases("1.2", roles=("client",))
@pytest.mark.parametrize("in_a_record", [1, 4096])
async def test_only_the_layer_ends_a_peer_that_provokes_alerts_and_does_not_read(case: Case, in_a_record: int) -> None:
    async with linked(case) as link:
        narrow(link)
        link.transport.write(LARGE)
        requests = HELLO_REQUEST * max(2500, 4 * in_a_record)
        link.peer.put(link.peer.sealed(requests, HANDSHAKE, 4 * in_a_record) + link.peer.sealed(b"end"))
        if case.kind == "layer":
            await link.until(lambda: link.user.lost)
            assert isinstance(link.user.error, ssl.SSLError)
        else:
            await link.until(lambda: link.user.data == b"end")


@cases("1.2", "1.3", roles=("server",))
async def test_a_refused_client_gets_the_alert(case: Case) -> None:
    async with unopened(case) as link:
        await link.begin()
        link.peer.put(b"\x16\x03\x03\x00\x04\x63\x00\x00\x00")  # no such message follows the first one
        await link.until(lambda: link.peer.end)
        assert link.peer.failure or link.peer.alerts
        link.peer.sock.close()
        await link.opening
        assert (len(link.refusals), link.user.calls) == (1, [])


@with_tls
async def test_a_certificate_of_an_unknown_authority_fails_the_handshake(case: Case) -> None:
    async with unopened(case) as link:
        await link.begin(ca="another authority")
        await link.until(lambda: link.peer.end)
        link.peer.sock.close()
        if case.role == "server":
            await link.opening
            assert [error.cause.reason for error in link.refusals] == ["TLSV1_ALERT_UNKNOWN_CA"]
        else:
            with pytest.raises(ssl.SSLCertVerificationError):
                await link.opening
            assert link.peer.failure == ("TLSV1_ALERT_UNKNOWN_CA" if case.kind == "layer" else "")
        assert link.user.calls == []


@cases("1.3")
@pytest.mark.parametrize("ending", ["send_fin", "reset"])
async def test_a_peer_that_leaves_in_the_handshake_is_an_os_error(case: Case, ending: str) -> None:
    async with unopened(case) as link:
        await link.begin()
        link.peer.reads = False
        await link.settle()
        getattr(link.peer, ending)()
        with pytest.raises(ConnectionError):
            await link.opening
        assert link.user.calls == []


@pytest.mark.skipif(bool(TLS_MISSING), reason=TLS_MISSING)
@pytest.mark.parametrize("role", ["server", "client"])
@pytest.mark.parametrize("resets", [False, True])
async def test_the_layer_frees_a_failed_handshake_without_a_collection(role: str, resets: bool) -> None:
    with no_collections():
        async with unopened(Case("layer", "1.3", role)) as link:
            await link.begin(ca="another authority")
            if resets:
                link.peer.reset()
            await link.until(lambda: link.peer.end or resets)
            link.peer.sock.close()
            await asyncio.wait([link.opening])
            link.opening.exception()
        del link.opening, link.refusals[:]
        assert len([each for each in gc.get_objects(0) if isinstance(each, ssl.SSLObject)]) == 1  # the peer's


@cases("1.3", roles=("server",))
async def test_a_handshake_that_takes_too_long_is_closed(case: Case) -> None:
    async with unopened(case) as link:
        await link.begin(patience=0.01)
        with pytest.raises(TimeoutError):
            await link.opening
        assert link.user.calls == []


# ---- opening


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


@cases("", "1.3")
@pytest.mark.parametrize("address", ["127.0.0.1", "::1", "unix"])
async def test_each_family_carries_data_and_tells_its_addresses(case: Case, address: str, tmp_path: Path) -> None:
    if address == "::1" and not has_ipv6():
        pytest.skip("this machine has no IPv6")
    async with linked(case, address=str(tmp_path / "s") if address == "unix" else address) as link:
        await exchange(link)
        info, sock = link.transport.get_extra_info, link.peer.sock
        assert info("socket").family == sock.family
        if address == "unix":  # the layer has no paths, which no protocol needs
            assert [type(info("peername")), type(info("sockname"))] == [str, str]
        else:
            assert (info("peername"), info("sockname")) == (sock.getsockname(), sock.getpeername())


@as_client
async def test_a_header_comes_before_everything_else(case: Case) -> None:
    async with unopened(case) as link:
        opening = link.connect(b"PROXY\r\n")
        sock = await link.accepted()
        assert await asyncio.get_running_loop().sock_recv(sock, 7) == b"PROXY\r\n"
        link.meet(sock)
        await link.until(lambda: opening.done() and link.peer.is_ready)
        assert opening.result() is link.user
        await exchange(link)


@as_client
async def test_a_refused_connect_raises_and_makes_no_protocol(case: Case, tmp_path: Path) -> None:
    async with unopened(case) as link:
        with socket.socket() as link.listener:
            link.listener.bind(("127.0.0.1", 0))
            with pytest.raises(ConnectionRefusedError):
                await link.connect()
        with socket.socket(socket.AF_UNIX) as link.listener:
            link.listener.bind(str(tmp_path / "s"))
            with pytest.raises(ConnectionRefusedError):
                await link.connect()
            os.unlink(tmp_path / "s")
            with pytest.raises(FileNotFoundError):
                await link.connect()
        assert link.user.calls == []


@as_client
async def test_a_connect_can_be_cancelled_in_any_turn(case: Case) -> None:
    for turns in range(100):
        async with unopened(case) as link:
            opening = link.connect()
            for _ in range(turns):
                await asyncio.sleep(0)
                if hasattr(link, "peer"):
                    link.peer.pump()
                elif is_readable(link.listener, 0):
                    link.meet(link.listener.accept()[0])
            if not opening.cancel():
                return
            with pytest.raises(asyncio.CancelledError):
                await opening
            if case.kind == "uvloop":  # it may close the socket behind `connection_made`, and not tell the protocol
                await link.settle()
                link.user.calls.clear()


@as_client
async def test_a_lost_connection_has_no_descriptor(case: Case) -> None:
    async with linked(case) as link:
        assert descriptor_of(link.transport) >= 0
        link.transport.abort()
        await link.settle()
        assert descriptor_of(link.transport) == -1


@contextmanager
def no_descriptors() -> Iterator[None]:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@as_client
async def test_without_descriptors_a_connect_fails_and_open_connections_go_on(case: Case) -> None:
    async with linked(case) as link:
        with no_descriptors():
            with pytest.raises(OSError) as raised:
                await link.connect()
            await exchange(link)
        assert raised.value.errno == errno.EMFILE


@cases("", roles=("server",))
async def test_without_descriptors_a_client_waits_and_is_served_later(case: Case) -> None:
    def accept() -> bool:
        if link.transports.accept is None:
            serve = link.transports.serve
            return accept_socket(link.listener, lambda sock: tasks.append(asyncio.create_task(serve(sock, factory))))
        if transport := link.transports.accept(link.listener.fileno()):
            transport.start(link.user)
        return transport is not None

    def factory() -> User:
        return link.user

    tasks: list[asyncio.Task[None]] = []
    errors: list[OSError] = []
    async with unopened(case) as link:
        link.meet(link.dial(), b"waiting")
        with closing(Acceptor(link.listener, accept, errors.append)):
            with no_descriptors():
                await link.until(lambda: errors)
            await link.until(lambda: link.user.data == b"waiting")
        assert {error.errno for error in errors} == {errno.EMFILE}
        assert link.transport.get_extra_info("peername") == link.peer.sock.getsockname()
