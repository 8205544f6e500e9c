"""The mover: the small process that exchanges heartbeats, and holds the floating address if the rules say so.

A supervisor starts it as root, with a socket pair as its standard input. It opens its sockets, and then runs as `user`
with CAP_NET_ADMIN alone. It outlives its supervisor, until a new mover replaces it or the daemon is gone. It writes no
log, because a reader could block it: the supervisor logs what it reports.

The name of this module must not change: a running supervisor starts it again after another version was installed.
"""

import os
import select
import signal
import socket
import sys
from contextlib import suppress
from math import inf
from typing import Final

import msgspec

from balancer.clock import monotonic
from balancer.floating.daemon_watch import DaemonWatch
from balancer.floating.heartbeats import Heartbeats
from balancer.floating.local_network import LocalNetwork
from balancer.floating.messages import BYTES_MAX, REPORT_EVERY, Orders, Settings, Sight
from balancer.floating.provider import Provider
from balancer.floating.rules import BEAT, Fitness, Rules, State
from balancer.floating.succession import Succession
from balancer.python_process import run_urgently
from balancer.transport.sockets import linux

_READ_MAX: Final = 256  # datagrams at once, so that a flood delays no heartbeat
_DATAGRAM_MAX: Final = 8192
_NO_RIGHTS: Final = "the daemon lacks CAP_NET_ADMIN or CAP_NET_RAW; start it as root, and name its account in `user`"


class Mover:
    """All methods raise OSError."""

    def __init__(self, channel: socket.socket, settings: Settings, orders: Orders) -> None:
        self._channel: socket.socket | None = channel
        self._settings = settings
        self._orders = orders
        self._succession = Succession(settings.addresses[0])
        before = self._succession.inherited or Sight(State(settings.name))
        is_routed = before.own.holds and before.own.fitness.is_routed
        self._way = Provider(settings, is_routed=is_routed) if settings.command else LocalNetwork(settings)
        term = before.own.term if before.own.holds else None
        if self._succession.inherited is None and self._way.was_held:
            term = 1  # it beats only a machine that was cut off
        self._rules = Rules(settings.name, settings.takeover, monotonic(), term, before.peers)
        self._watch = DaemonWatch(settings.keeper, was_ready=before.own.fitness.ready or self._way.was_held)
        self._heartbeats = Heartbeats(settings.addresses[0], settings.takeover, _epoch())
        self._heartbeats.use_keys(orders.keys)
        self._udp = _bind(*settings.bind)
        self._sources: dict[str, tuple[str, int]] = {}  # of the peers' heartbeats; the file may not list them all
        self._reported: Sight | None = None
        self._reported_at = self._next_beat = -inf
        self._gone_since = inf

    def run(self) -> None:
        """After an error, the address stays until its lifetime ends, so that the next mover can adopt it."""
        while self._step(monotonic()):
            has_news = False
            while not has_news and (left := self._next_beat - monotonic()) > 0:
                watched = filter(None, (self._channel, self._udp, self._succession.listener))
                readable, _, _ = select.select(list(watched), [], [], left)
                has_news = self._receive_orders() | self._receive_heartbeats()
                if self._succession.listener in readable and self._give_way():
                    return
        self._way.release()
        self._send(State(self._settings.name, term=self._rules.own.term))

    def _step(self, now: float) -> bool:
        """Returns False when the process must end."""
        rules, orders, before = self._rules, self._orders, self._rules.own
        if is_beat := now >= self._next_beat:
            self._next_beat = now + BEAT
            self._watch.beat(orders)
        if self._watch.is_gone(orders, has_supervisor=self._channel is not None):
            self._gone_since = min(self._gone_since, now)
        self._way.observe(rules, now)
        trouble = self._way.trouble(now)
        ready = self._watch.is_ready(orders) and not trouble and now < self._gone_since
        actions = rules.step(Fitness(ready, orders.reach, orders.ask, self._way.is_routed, self._way.lacks), now)
        self._way.act(actions, rules, orders.site_port, now)
        if is_beat or rules.own != before:
            self._send(rules.own)
        self._report(self._sight(trouble or self._way.failure, now), now)
        is_handing_over = bool(rules.own.offer) if rules.own.holds else actions.lifetime > 0
        return now < self._gone_since + (self._settings.takeover if is_handing_over else 0)

    def _sight(self, trouble: str, now: float) -> Sight:
        rules = self._rules
        return Sight(rules.own, tuple(rules.peers.values()), rules.has_unheard_holder(now), trouble)

    # ---- peers

    def _send(self, state: State) -> None:
        self._sources = {name: source for name, source in self._sources.items() if name in self._rules.peers}
        datagram = self._heartbeats.pack(state, monotonic())
        for host, port in {*self._orders.peers, *self._sources.values()}:
            self._send_to(datagram, host, port)

    def _send_to(self, datagram: bytes, host: str, port: int) -> None:
        if self._udp.family == socket.AF_INET6 and ":" not in host:
            host = f"::ffff:{host}"
        with suppress(OSError):  # a peer that is not reached shows as a missing successor
            self._udp.sendto(datagram, (host, port))

    def _receive_heartbeats(self) -> bool:
        """Returns whether the state of a peer has changed."""
        has_news = False
        for _ in range(_READ_MAX):
            try:
                datagram, (host, port, *_) = self._udp.recvfrom(_DATAGRAM_MAX)
            except BlockingIOError:
                break
            state, reply = self._heartbeats.receive(datagram, self._rules.own, monotonic())
            if reply:
                self._send_to(reply, host, port)
            if state is not None:
                has_news |= state != self._rules.peers.get(state.name)
                self._rules.hear(state, monotonic())
                self._sources[state.name] = host.removeprefix("::ffff:"), port
        return has_news

    # ---- the supervisor, and the next mover

    def _receive_orders(self) -> bool:
        """Returns whether there was news."""
        has_news = False
        while self._channel is not None:
            try:
                message = self._channel.recv(BYTES_MAX, socket.MSG_DONTWAIT)
            except BlockingIOError:
                break
            except ConnectionResetError:  # it has left reports unread; its last orders follow
                continue
            has_news = True
            if message:
                self._orders = msgspec.msgpack.decode(message, type=Orders)
                self._heartbeats.use_keys(self._orders.keys)
            else:
                self._channel = None
        return has_news

    def _report(self, sight: Sight, now: float) -> None:
        if self._channel is not None and (sight != self._reported or now - self._reported_at >= REPORT_EVERY):
            with suppress(OSError):  # the supervisor is busy or gone; the next step tries again
                self._channel.send(msgspec.msgpack.encode(sight), socket.MSG_DONTWAIT)
                self._reported, self._reported_at = sight, now

    def _give_way(self) -> bool:
        caller = self._succession.accept(may_leave=self._channel is None or self._orders.phase == "replaced")
        if caller is None:
            return False
        if isinstance(self._way, Provider):
            self._way.release()  # a command must not outlive its timeout
        self._udp.close()
        self._succession.listener.close()
        caller.send(msgspec.msgpack.encode(self._sight("", monotonic())))
        return True


def _epoch() -> int:
    """All movers of one boot share the clock and this number, so a new one continues the stamps of the last."""
    with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
        return int(file.read().replace("-", "")[:15], 16)


def _bind(host: str, port: int) -> socket.socket:
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
        udp = socket.socket(family, kind | socket.SOCK_NONBLOCK)
        udp.bind(address)
    except OSError as error:
        raise OSError(f"heartbeats cannot use UDP port {port} of {host}: {error.strerror}") from error
    return udp


def _drop_rights(settings: Settings) -> None:
    """The supervisor has set the groups already. Sockets for ARP work on without CAP_NET_RAW."""
    linux.prctl(linux.PR_SET_KEEPCAPS, 1)
    os.setresuid(settings.uid, settings.uid, settings.uid)
    linux.drop_capabilities(keep=0 if settings.command else 1 << linux.CAP_NET_ADMIN)
    linux.prctl(linux.PR_SET_NO_NEW_PRIVS, 1)  # with `user: root`, the command would get them all back
    linux.prctl(linux.PR_SET_DUMPABLE, 0)  # workers have the same account, and must not read the keys


def main() -> int:
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGPWR):
        signal.signal(number, lambda *_: None)  # only the end of the daemon ends this process
    run_urgently()
    channel = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)  # the command must not inherit the channel
    first, second = channel.recv(BYTES_MAX), channel.recv(BYTES_MAX)
    if not second:  # the daemon has ended before it served
        return 0
    settings = msgspec.msgpack.decode(first, type=Settings)
    try:
        mover = Mover(channel, settings, msgspec.msgpack.decode(second, type=Orders))
        _drop_rights(settings)
        mover.run()
    except OSError as error:
        trouble = _NO_RIGHTS if isinstance(error, PermissionError) else error.strerror or str(error)
        with suppress(OSError):  # without a supervisor, its replacement starts a mover that meets the same error
            channel.send(msgspec.msgpack.encode(Sight(State(settings.name), trouble=trouble)), socket.MSG_DONTWAIT)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
