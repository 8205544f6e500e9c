"""While the socket layer waits in place of the event loop, all other work of the loop goes on in its usual order.

Nothing here polls, because each timer would end the wait that is tested.
"""

import asyncio
import os
import signal
import socket
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

import pytest
import uvloop.loop

from balancer.transport.sockets.layer.extension import MISSING
from tests.support.network.transport_link import PATIENCE, Case, User

pytestmark = pytest.mark.skipif(bool(MISSING), reason=MISSING)


class Scene:
    """`client` reaches a transport of the layer, and `other` a socket that the loop can watch."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.layer = Case("layer").transports()
        self.client, self.served = socket.socketpair()
        self.other, self.watched = socket.socketpair()
        self.events: asyncio.Queue[str] = asyncio.Queue()
        self.on_data: Callable[[], object] = partial(self.note, "data")
        self.user = User(data_received=lambda _: self.on_data(), connection_lost=lambda _: self.note("lost"))

    def note(self, event: str) -> None:
        self.events.put_nowait(event)

    def watch(self, then: Callable[[], object]) -> None:
        self.loop.add_reader(self.watched.fileno(), lambda: (self.watched.recv(1), then()))

    async def expect(self, *events: str) -> None:
        began = time.monotonic()
        async with asyncio.timeout(PATIENCE):
            assert tuple([await self.events.get() for _ in events]) == events
        assert time.monotonic() - began < PATIENCE - 1, "only the timeout has ended the wait"


@asynccontextmanager
async def waiting() -> AsyncIterator[Scene]:
    scene = Scene()
    with scene.client, scene.other, scene.watched:
        scene.served.setblocking(False)
        await scene.layer.serve(scene.served, lambda: scene.user)
        assert scene.layer.wait_directly(True)
        try:
            yield scene
        finally:
            scene.loop.remove_reader(scene.watched.fileno())
            scene.layer.wait_directly(False)
    await scene.expect("lost")


def during_the_wait(action: Callable[..., object], *arguments: object) -> None:
    threading.Timer(0.05, action, arguments).start()


@pytest.mark.parametrize("work", ["call", "timer", "reader"])
async def test_work_that_a_protocol_gives_the_loop_ends_the_wait(work: str) -> None:
    async with waiting() as scene:
        done = partial(scene.note, work)
        scene.other.send(b"x")
        scene.on_data = {
            "call": partial(scene.loop.call_soon, done),
            "timer": partial(scene.loop.call_later, 0.01, done),
            "reader": partial(scene.watch, done),
        }[work]
        during_the_wait(scene.client.send, b"x")
        await scene.expect(work)


async def test_sockets_threads_and_signals_end_the_wait() -> None:
    async with waiting() as scene:
        scene.watch(partial(scene.note, "socket"))
        during_the_wait(scene.other.send, b"x")
        await scene.expect("socket")
        during_the_wait(scene.loop.call_soon_threadsafe, scene.note, "thread")
        await scene.expect("thread")
        if threading.current_thread() is threading.main_thread():
            scene.loop.add_signal_handler(signal.SIGWINCH, scene.note, "signal")
            during_the_wait(os.kill, os.getpid(), signal.SIGWINCH)
            await scene.expect("signal")
            scene.loop.remove_signal_handler(signal.SIGWINCH)


async def test_a_protocol_sees_the_time_after_the_wait() -> None:
    async with waiting() as scene:
        began = scene.loop.time()
        scene.on_data = lambda: scene.note("later" if scene.loop.time() > began + 0.04 else "stale")
        during_the_wait(scene.client.send, b"x")
        await scene.expect("later")


async def test_a_transport_that_is_always_ready_holds_up_no_timer_or_socket() -> None:
    async with waiting() as scene:
        scene.on_data = partial(scene.client.send, b"x")
        scene.on_data()
        scene.watch(partial(scene.note, "socket"))
        scene.loop.call_later(0.01, during_the_wait, scene.other.send, b"x")
        await scene.expect("socket")
        scene.on_data = lambda: None


@pytest.mark.parametrize("order", [("socket", "data"), ("data", "socket")])
async def test_after_a_blocked_turn_input_comes_in_its_order_and_before_timers(order: tuple[str, str]) -> None:
    async with waiting() as scene:
        scene.watch(partial(scene.note, "socket"))
        for _ in range(3):  # the loop registers the socket, and earlier events pass
            await asyncio.sleep(0)
        scene.loop.call_later(0.001, scene.note, "timer")
        for event in order:
            (scene.client if event == "data" else scene.other).send(b"x")
        time.sleep(0.01)
        await scene.expect(*order, "timer")


@pytest.mark.parametrize("switches", [(False,), (False, True)])
async def test_a_switch_in_any_callback_loses_no_input(switches: tuple[bool, ...]) -> None:
    async with waiting() as scene:

        def switch() -> None:
            for wanted in switches:
                scene.layer.wait_directly(wanted)
            scene.note("switched")

        scene.watch(switch)
        await asyncio.sleep(0)
        scene.other.send(b"x")
        scene.client.send(b"x")
        await scene.expect("switched", "data")
        assert scene.layer.wait_directly(True)
        scene.on_data = switch
        for _ in range(2):
            scene.client.send(b"x")
            await scene.expect("switched")


async def test_without_the_functions_of_libuv_the_loop_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    async with waiting() as scene:
        scene.layer.wait_directly(False)
        monkeypatch.setattr(uvloop.loop, "__file__", __file__)
        assert not scene.layer.wait_directly(True)
        scene.client.send(b"x")
        await scene.expect("data")
