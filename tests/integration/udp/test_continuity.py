"""Sessions keep their backend and their source port through reloads and upgrades."""

import http.client
import json
import os
import signal
import threading
from contextlib import closing

import pytest

from tests.support.daemons.daemon import is_alive
from tests.support.daemons.scripted import eventually
from tests.support.daemons.upgrades import upgrade

pytestmark = pytest.mark.ci


def fixed_port(site, file):
    file["listeners"]["udp"]["bind"] = "{}:{}".format(*site.address)


def upgraded(site):
    (old,) = site.daemon.supervisors()
    assert upgrade(site.daemon)[0] == 200
    assert eventually(lambda: not is_alive(old))


def rename(file):
    file["pools"]["other"] = file["pools"].pop("app")
    file["listeners"]["other"] = file["listeners"].pop("udp") | {"udp": "other"}


def test_envoy_46502_200_busy_sessions_survive_reloads_and_upgrades(open_site):
    site = open_site(top={"workers": 2})
    clients = [site.client() for _ in range(200)]
    ways = [client.way() for client in clients]
    rounds, stop = [], threading.Event()

    def talk():
        while not stop.wait(0.05):
            rounds.append([client.way() for client in clients])

    changes = [
        lambda: site.reload(lambda file: fixed_port(site, file) or file["pools"]["app"].update(strategy="random")),
        lambda: upgraded(site),
        lambda: site.reload(lambda file: file.update(workers=3)),
        lambda: site.reload(lambda file: file.update(workers=1)),
        lambda: site.reload(rename),
        lambda: site.edit(lambda file: file.update(workers=2)) or upgraded(site),
    ]
    talking = threading.Thread(target=talk)
    talking.start()
    try:
        for change in changes:
            change()
            enough = len(rounds) + 2
            assert eventually(lambda: len(rounds) >= enough)  # noqa: B023
            assert all(each == ways for each in rounds)
    finally:
        stop.set()
        talking.join()
    assert eventually(lambda: site.sessions() == site.scene.metric("balancer_backend_in_flight") == 200)
    assert (site.dropped(), site.scene.log()) == (0, [])


def test_an_upgrade_passes_on_more_sockets_than_fit_into_a_message(open_site):
    site = open_site(udp={"mode": "datagram"})
    clients = [site.client() for _ in range(150)]
    ways = [{client.way() for _ in range(3)} for client in clients]
    upgraded(site)
    assert [{client.way() for _ in range(3)} for client in clients] == ways


def test_a_failed_upgrade_changes_nothing(open_site):
    site = open_site()
    client = site.client()
    way, text = client.way(), site.daemon.config_path.read_text()
    site.edit(lambda file: file.update(wrong=1))
    assert upgrade(site.daemon)[0] != 200
    site.daemon.write(text)
    assert client.way() == way
    upgraded(site)
    assert client.way() == way


def test_only_the_sessions_of_a_removed_backend_move(open_site):
    site = open_site()
    clients = [site.client() for _ in range(3)]
    ways = [client.way() for client in clients]
    site.reload(lambda file: file["pools"]["app"]["backends"].remove(site.origin(ways[0][0]).address))
    assert clients[0].way()[0] != ways[0][0]
    assert [client.way() for client in clients[1:]] == ways[1:]
    site.scene.logged(reason="session_outdated")


def test_sessions_follow_a_backend_that_an_operator_adds_and_deletes(open_site):
    def change(method, path, body=None):
        with closing(http.client.HTTPConnection(*site.daemon.admin_address, timeout=30)) as connection:
            connection.request(method, f"/api/v1/pools/app/backends{path}", body, site.daemon.admin_headers)
            assert connection.getresponse().status < 300

    site = open_site()
    added = site.origins[0]
    site.reload(lambda file: file["pools"]["app"]["backends"].remove(added.address))
    change("POST", "", json.dumps({"name": "added", "address": added.address}))
    clients = [site.client() for _ in range(3)]
    ways = {client: client.way() for client in clients}
    (moving,) = [client for client, way in ways.items() if site.origin(way[0]) is added]
    change("DELETE", "/added")
    assert moving.way()[0] != ways.pop(moving)[0]
    assert {client: client.way() for client in ways} == ways


def test_a_removed_listener_ends_its_sessions_and_frees_its_port(open_site):
    site = open_site(top={"workers": 2})
    site.client().way()
    site.reload(lambda file: file.update(listeners={"tcp": {"bind": "127.0.0.1:0", "tcp": "app"}}))
    site.scene.logged(reason="session_outdated")
    assert eventually(lambda: site.scene.metric("balancer_backend_in_flight") == 0)
    listener = {"bind": "{}:{}".format(*site.address), "udp": "app"}
    site.reload(lambda file: file["listeners"].update(udp=listener))
    site.client().way()


def test_clients_get_new_sessions_after_their_workers_were_killed(open_site):
    site = open_site(top={"workers": 2})
    clients = [site.client() for _ in range(20)]
    for client in clients:
        client.way()
    for number, pid in site.daemon.workers().items():
        os.kill(pid, signal.SIGKILL)
        assert eventually(lambda: site.daemon.workers().get(number, pid) != pid)  # noqa: B023
        assert all(client.way() for client in clients)
    assert eventually(lambda: site.sessions() == 20)


def test_a_waiting_query_keeps_its_backend_although_a_reload_renames_it(open_site):
    site = open_site(udp={"mode": "query", "retry_after": "1h", "idle": "1h"})
    for origin in site.origins:
        origin.fall_silent()
    client = site.client().send()
    assert eventually(site.seen)
    named = [{"name": f"dns{number}", "address": each.address} for number, each in enumerate(site.origins)]
    site.reload(lambda file: file["pools"]["app"].update(backends=named))
    assert not eventually(lambda: site.sessions() == 0, 2.0)  # each second, the worker frees what is unused
    asked = next(origin for origin in site.origins if origin.seen)
    asked.sock.sendto(b"late", asked.seen[0].source)
    assert client.receive() == b"late"
    site.assert_at_rest()
