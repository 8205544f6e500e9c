"""The listening sockets of a configuration: one for each slot. Either all are bound, or none."""

import os
import socket
import threading
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

import pytest
from msgspec.structs import replace

from balancer.config.model import Bind, Certificate, Config, Listener, ListenerTls
from balancer.daemon.handover.takeover import inherited_sockets
from balancer.daemon.workers.listening_sockets import InheritedAddress, ListeningSocket, ListeningSockets, Rebinding
from balancer.transport.sockets.listening import BindError, queued
from tests.support.network.ports import free_ports
from tests.support.network.readable import is_readable

LOOPBACK = Bind(host="127.0.0.1", port=0)


def config_of(*listeners: Listener, workers: int = 3) -> Config:
    return Config(workers=workers, listeners=listeners, routes=(), pools=())


def test_each_worker_has_its_own_tcp_sockets_but_all_workers_share_unix_sockets(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    tls = ListenerTls(certificates=(Certificate(cert="c", key="k"),))
    bindings = ListeningSockets.open(
        config_of(
            Listener(name="web", bind=(LOOPBACK, Bind(path=path))), Listener(name="secure", bind=(LOOPBACK,), tls=tls)
        )
    )
    everything = list(bindings.all())
    assert len({each.key for each in everything}) == len(everything) == 9
    assert len({each.sock.fileno() for each in everything}) == 7
    assert [each.listener for each in bindings.of_slot(1)] == ["web", "web", "secure"]
    assert [each.shared for each in bindings.of_slot(1)] == [False, True, False]
    assert all(not each.shared for each in bindings.own_of_slot(1))
    (web, web_url), (_, unix_url), (secure, secure_url) = bindings.announced
    port = bindings.of_slot(0)[0].sock.getsockname()[1]
    assert (web, web_url, unix_url, secure) == ("web", f"http://127.0.0.1:{port}", f"unix:{path}", "secure")
    assert secure_url.startswith("https://127.0.0.1:")
    assert bindings.of_slot(2)[0].bind.port == port != 0
    bindings.close()
    bindings.remove_files()
    assert not os.path.exists(path)


def test_if_one_address_cannot_be_bound_no_address_stays_bound(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(BindError, match=f"127.0.0.1:{port}: address already in use"):
            ListeningSockets.open(
                config_of(
                    Listener(name="a", bind=(Bind(path=path),)),
                    Listener(name="b", bind=(Bind(host="127.0.0.1", port=port),)),
                )
            )
    assert not os.path.exists(path)


def test_after_a_crash_the_daemon_waits_for_an_address_in_use() -> None:
    taken = socket.create_server(("127.0.0.1", 0))
    port = taken.getsockname()[1]
    config = config_of(Listener(name="a", bind=(Bind(host="127.0.0.1", port=port),)))
    with pytest.raises(BindError):
        ListeningSockets.open(config, patience=0.2)
    timer = threading.Timer(0.3, taken.close)
    timer.start()
    bindings = ListeningSockets.open(config, patience=10.0)
    timer.join()
    assert bindings.announced == [("a", f"http://127.0.0.1:{port}")]
    bindings.close()


def test_only_an_address_in_use_is_tried_again() -> None:
    config = config_of(Listener(name="a", bind=(Bind(host="192.0.2.1", port=0),)))
    with pytest.raises(BindError, match="does not have this address"):
        ListeningSockets.open(config, patience=3600.0)


# ---- another configuration


def listener(name: str, *binds: Bind, tls: bool = False) -> Listener:
    certificates = ListenerTls(certificates=(Certificate(cert="c", key="k"),))
    return Listener(name=name, bind=binds, tls=certificates if tls else None)


def real(bindings: ListeningSockets, name: str) -> Bind:
    """Return the address of a listener, with its real port."""
    return next(each.bind for each in bindings.all() if each.listener == name)


def rebind(bindings: ListeningSockets, config: Config, slots: Iterable[int]) -> Rebinding:
    """Bind the addresses that `config` needs, as a reload does."""
    return bindings.rebind(bindings.plan(config), slots)


def connects(bind: Bind) -> bool:
    try:
        socket.create_connection((bind.host, bind.port), timeout=5).close()
    except ConnectionRefusedError:
        return False
    return True


def keys(sockets: list[ListeningSocket]) -> list[int]:
    return [each.key for each in sockets]


def test_unchanged_addresses_keep_their_sockets_and_keys() -> None:
    first = config_of(listener("a", LOOPBACK, LOOPBACK), listener("b", LOOPBACK))
    bindings = ListeningSockets.open(first)
    before = {each.key: each.sock for each in bindings.all()}
    change = rebind(bindings, config_of(listener("b", LOOPBACK), listener("a", LOOPBACK, LOOPBACK)), range(3))
    assert (change.added, change.removed, change.closing) == ([], [], [])
    bindings.apply(change)
    assert {each.key: each.sock for each in bindings.all()} == before
    assert [name for name, _ in bindings.announced] == ["b", "a", "a"], "in the order of the file"
    bindings.close()


def test_new_addresses_are_bound_before_old_addresses_are_closed() -> None:
    bindings = ListeningSockets.open(config_of(listener("old", LOOPBACK)))
    old = real(bindings, "old")
    change = rebind(bindings, config_of(listener("new", LOOPBACK)), range(3))
    new = change.added[0].bind
    assert connects(new)
    assert [each.listener for each in bindings.of_slot(0)] == ["old"], "nothing in use has changed"
    bindings.apply(change)
    assert [each.listener for each in bindings.of_slot(2)] == ["new"]
    assert connects(old)
    assert len(change.closing) == len(change.removed) == 3
    bindings.close_removed(change)
    assert not connects(old)
    assert connects(new)
    bindings.close()


def test_a_reverted_change_leaves_no_sockets(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    bindings = ListeningSockets.open(config_of(listener("old", LOOPBACK)))
    change = rebind(
        bindings, config_of(listener("old", LOOPBACK), listener("new", LOOPBACK, Bind(path=path))), range(4)
    )
    new = next(each.bind for each in change.added if each.listener == "new" and not each.shared)
    assert os.path.exists(path)
    bindings.undo(change)
    assert not os.path.exists(path)
    assert not connects(new)
    assert connects(real(bindings, "old"))
    assert len(bindings.of_slot(3)) == 0
    bindings.close()


def test_an_address_that_cannot_be_bound_reverts_the_whole_change() -> None:
    bindings = ListeningSockets.open(config_of(listener("old", LOOPBACK)))
    free = Bind(host="127.0.0.1", port=free_ports(1)[0])
    with socket.create_server(("127.0.0.1", 0)) as taken:
        busy = Bind(host="127.0.0.1", port=taken.getsockname()[1])
        with pytest.raises(BindError, match="address already in use"):
            rebind(bindings, config_of(listener("new", free, busy)), range(3))
    assert not connects(free)
    assert connects(real(bindings, "old"))
    bindings.close()


@pytest.mark.parametrize("tls", [False, True])
def test_an_address_that_moves_to_another_listener_keeps_its_sockets(tls: bool) -> None:
    bind = Bind(host="127.0.0.1", port=free_ports(1)[0])
    bindings = ListeningSockets.open(config_of(listener("old", bind)))
    before = [(each.key, each.sock) for each in bindings.all()]
    change = rebind(bindings, config_of(listener("old" if tls else "new", bind, tls=tls)), range(3))
    bindings.apply(change)
    after = [(each.key, each.sock) for each in bindings.all()]
    assert [sock for _, sock in after] == [sock for _, sock in before]
    assert not {key for key, _ in after} & {key for key, _ in before}
    assert keys(change.removed) == [key for key, _ in before]
    assert keys(change.added) == [key for key, _ in after]
    assert change.closing == []
    bindings.close_removed(change)
    assert connects(bind)
    bindings.close()


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize(("old", "new"), [("0.0.0.0", "127.0.0.1"), ("127.0.0.1", "0.0.0.0")])
def test_an_address_that_overlaps_with_an_open_address_can_be_opened_too(old: str, new: str, workers: int) -> None:
    port = free_ports(1)[0]
    bindings = ListeningSockets.open(config_of(listener("a", Bind(host=old, port=port)), workers=workers))
    change = rebind(bindings, config_of(listener("a", Bind(host=new, port=port)), workers=workers), range(workers))
    bindings.apply(change)
    for each in change.added:
        each.sock.listen()  # the worker does the same
    bindings.close_removed(change)
    assert len(bindings.of_slot(workers - 1)) == 1
    assert connects(Bind(host="127.0.0.1", port=port))
    bindings.close()


def test_a_floating_address_that_this_machine_lacks_can_replace_the_wildcard() -> None:
    port = free_ports(1)[0]
    bindings = ListeningSockets.open(config_of(listener("a", Bind(host="0.0.0.0", port=port)), workers=1))
    floating = Bind(host="192.0.2.100", port=port, floats=True)
    change = rebind(bindings, config_of(listener("a", floating), workers=1), range(1))
    assert [each.sock.getsockname() for each in change.added] == [(floating.host, port)]
    bindings.undo(change)
    bindings.close()


def test_added_workers_get_new_sockets_and_removing_workers_closes_no_socket(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    config = config_of(listener("a", LOOPBACK, Bind(path=path)), workers=1)
    bindings = ListeningSockets.open(config)
    [first, shared] = bindings.of_slot(0)
    change = rebind(bindings, config, range(3))
    assert [each.slot for each in change.added if not each.shared] == [1, 2]
    assert all(each.sock is shared.sock for each in change.added if each.shared)
    bindings.apply(change)
    assert bindings.of_slot(0) == [first, shared]
    assert len({each.sock for each in bindings.all()}) == 4
    assert {each.bind.port for each in bindings.all()} == {first.bind.port, 0}
    change = rebind(bindings, config, range(1))
    bindings.apply(change)
    assert change.closing == []
    assert len(bindings.own_of_slot(2)) == 1, "its queue is served by another worker"
    bindings.close()
    bindings.remove_files()


def test_the_file_of_a_unix_socket_is_removed_with_its_listener(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    bindings = ListeningSockets.open(config_of(listener("a", Bind(path=path, mode=0o600))))
    kept = keys(bindings.of_slot(0))
    bindings.apply(rebind(bindings, config_of(listener("a", Bind(path=path, mode=0o666))), range(3)))
    assert keys(bindings.of_slot(0)) == kept
    assert os.stat(path).st_mode & 0o777 == 0o666
    change = rebind(bindings, config_of(listener("b", LOOPBACK)), range(3))
    bindings.apply(change)
    bindings.close_removed(change)
    assert not os.path.exists(path)
    bindings.close()


def test_a_reload_can_change_the_mode_of_a_unix_socket_whose_file_was_deleted(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    bindings = ListeningSockets.open(config_of(listener("a", Bind(path=path, mode=0o600))))
    os.unlink(path)
    bindings.apply(
        rebind(bindings, config_of(listener("a", Bind(path=path, mode=0o666)), listener("b", LOOPBACK)), [0])
    )
    assert [each.listener for each in bindings.of_slot(0)] == ["a", "b"]
    bindings.close()
    bindings.remove_files()


def test_sockets_of_new_workers_get_no_connections_before_the_workers_accept() -> None:
    bindings = ListeningSockets.open(config_of(listener("web", LOOPBACK), workers=1))
    (first,) = bindings.all()
    bindings.apply(rebind(bindings, config_of(listener("web", LOOPBACK)), range(4)))
    with ExitStack() as stack:
        for _ in range(20):
            stack.enter_context(socket.create_connection(first.sock.getsockname()))
        assert queued(first.sock) == 20
    bindings.close()


# ---- inherited


def test_a_successor_listens_on_the_same_sockets(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    config = config_of(Listener(name="web", bind=(LOOPBACK, Bind(path=path))), workers=2)
    old = ListeningSockets.open(config)
    new = ListeningSockets.open(config, inherited=[copied(one) for one in old.heritage()])
    assert new.announced == old.announced
    old.let_go()
    new.own()
    with socket.create_connection(new.of_slot(0)[0].sock.getsockname()):
        assert any(is_queued(each.sock) for each in new.all() if not each.shared)
    new.close()
    assert os.path.exists(path)
    new.remove_files()
    assert not os.path.exists(path)


def test_removed_addresses_stay_open_until_the_new_daemon_is_in_charge(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    old = ListeningSockets.open(
        config_of(Listener(name="web", bind=(LOOPBACK,)), Listener(name="gone", bind=(Bind(path=path),)))
    )
    new = ListeningSockets.open(
        config_of(Listener(name="web", bind=(LOOPBACK,))), inherited=[copied(one) for one in old.heritage()]
    )
    assert os.path.exists(path), "the new daemon may still fail"
    old.let_go()
    new.own()
    assert not os.path.exists(path)
    new.close()


def test_sockets_that_systemd_passed_are_found_by_their_address(tmp_path: Path) -> None:
    first = ListeningSockets.open(config_of(Listener(name="web", bind=(LOOPBACK,)), workers=2))
    port = first.of_slot(0)[0].bind.port
    passed = [("listening", each.sock.dup().detach()) for each in first.all()]
    unrelated = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    inheritance = inherited_sockets([*passed, ("other", unrelated.detach())])
    first.let_go()
    bind = Bind(host="127.0.0.1", port=port)
    second = ListeningSockets.open(
        config_of(Listener(name="other", bind=(bind,)), workers=3), inherited=inheritance.addresses
    )
    second.own()
    assert [each.bind.port for each in second.all()] == [port] * 3
    second.close()


def test_a_successor_with_fewer_workers_keeps_the_sockets_of_all_old_workers() -> None:
    old = ListeningSockets.open(config_of(Listener(name="web", bind=(LOOPBACK,)), workers=4))
    new = ListeningSockets.open(
        config_of(Listener(name="web", bind=(LOOPBACK,)), workers=1),
        inherited=[copied(one) for one in old.heritage()],
    )
    old.let_go()
    new.own()
    assert new.slots == 4
    new.close()


def copied(address: InheritedAddress) -> InheritedAddress:
    """Return the address as another process gets it, with new descriptors."""
    return replace(address, sockets=[sock.dup() for sock in address.sockets])


def is_queued(sock: socket.socket) -> bool:
    """Whether a connection waits to be accepted."""
    return is_readable(sock, 0.5)
