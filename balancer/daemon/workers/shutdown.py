"""Stops the workers in three phases. This module also retires the workers when another daemon takes over the sockets.

1. Announce the close in every response, and keep serving.
2. Empty the queues of the listening sockets, and close the sockets.
3. Finish the open exchanges.

Invariant: a phase has ended on all workers before the next phase begins. The reason: a client that reads `Connection:
close` opens a new connection, and the listening sockets must still accept this connection.
"""

import asyncio
from collections.abc import Callable

from balancer.clock import monotonic
from balancer.config.model import Config
from balancer.daemon.messages.worker import Drain
from balancer.daemon.workers.listening_sockets import ListeningSockets
from balancer.daemon.workers.socket_assignment import COMMAND_TIMEOUT
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.ipc.message_channel import ChannelError
from balancer.transport.sockets.listening import refuse_new

log = get_logger()

QUIET = 2.0  # after this many seconds without a new connection, all clients should have seen `Connection: close`
_LOOK_EVERY = 0.1
# After the kernel begins to refuse new connections, the sockets stay open for this many seconds. A distant client may
# have sent its SYN just before the refusals began. Its ACK arrives one round trip later, and must still be accepted.
_HANDSHAKE = 0.25
_LATE = 5.0  # a worker that is late by this many seconds is killed


def longest(config: Config) -> float:
    """Return the longest time that a stop can take, in seconds."""
    return config.time_to_stop_listening + max(config.shutdown_grace, config.tunnel_grace) + 2 * _LATE


async def shut_down(
    config: Config,
    workers: Workers,
    bindings: ListeningSockets,
    is_probed: Callable[[], bool],
    end_changes: Callable[[], None],
) -> None:
    """Run all phases in order. This takes at most `longest` seconds.

    `is_probed()` returns whether a front load balancer checks our `/readyz`. If so, the first phase lasts for the whole
    configured delay, so that the front load balancer notices the stop. New requests arrive meanwhile, so backends keep
    changing until `end_changes()`.
    """
    await workers.stop_restarting()
    log.debug(events.DAEMON_STOPPING, phase="announce")
    await workers.everywhere(Drain("announce", site_closes=True), COMMAND_TIMEOUT)
    if config.listeners:
        await _until_quiet(config.shutdown_delay, workers, is_probed)
    end_changes()
    log.debug(events.DAEMON_STOPPING, phase="stop_listening")
    refused = [refuse_new(each.sock) for each in bindings.all()]
    if any(refused):
        await asyncio.sleep(_HANDSHAKE)
    for listener, address in bindings.announced:
        log.info(events.LISTENER_CLOSED, listener=listener, address=address)
    bindings.close()
    await workers.everywhere(Drain("stop_listening"), COMMAND_TIMEOUT)
    await finish(workers, config.shutdown_grace, config.tunnel_grace)


async def step_down(workers: Workers, bindings: ListeningSockets, patience: float = 1.0) -> None:
    """Stop accepting connections, but leave the listening sockets open, because another daemon accepts from them.

    Idle clients stay connected. Their next response has `Connection: close`. Closing an idle connection instead would
    be unsafe: the client may be sending a request at that moment. `patience` is as in `Drain`.
    """
    await workers.stop_restarting()
    await workers.everywhere(Drain("announce", patience=patience), COMMAND_TIMEOUT)
    await workers.lending.stop_accepting()
    bindings.let_go()


async def finish(workers: Workers, grace: float, tunnel_grace: float) -> None:
    """Run the last phase. Exchanges and tunnels have `grace` and `tunnel_grace` seconds. Then all workers end."""
    log.debug(events.DAEMON_STOPPING, phase="finish")
    workers.expect_ends()
    await workers.everywhere(Drain("finish", grace, tunnel_grace), max(grace, tunnel_grace) + _LATE)
    await workers.end(_LATE)


async def _until_quiet(delay: float, workers: Workers, is_probed: Callable[[], bool]) -> None:
    """Wait for `delay` seconds. If nothing checks `/readyz`, return early after 2 s without a new connection."""
    began = monotonic()
    newest = began
    while (now := monotonic()) - began < delay and (now - newest < QUIET or is_probed()):
        await asyncio.sleep(min(_LOOK_EVERY, delay))
        for child in workers.ready():
            try:
                newest = max(newest, (await child.ping(COMMAND_TIMEOUT)).last_accept)
            except ChannelError:
                continue  # the worker has ended, or hangs and will be killed: in both cases it accepts no connections
