"""The fingerprint in the metrics follows the backends in use, but not their health."""

from tests.support.virtual.daemon import VirtualDaemon

FILE = "pools: {app: {backends: [10.0.0.1:80, 10.0.0.2:80], health_check: /up}}"


def fingerprint(virtual: VirtualDaemon) -> str:
    [(labels, _)] = virtual.samples("balancer_config_info")
    return labels["fingerprint"]


def test_an_added_backend_changes_the_fingerprint_and_a_dead_one_does_not(virtual: VirtualDaemon) -> None:
    virtual.start(FILE)
    first = fingerprint(virtual)
    virtual.backends()[0].crash()
    virtual.advance(30)
    virtual.reload(FILE + "\n# a comment")
    assert fingerprint(virtual) == first
    virtual.admin("/api/v1/pools/app/backends", "POST", {"address": "10.0.0.3:80", "name": "c"})
    assert fingerprint(virtual) != first
    virtual.admin("/api/v1/pools/app/backends/c", "DELETE")
    assert fingerprint(virtual) == first


def test_without_a_cluster_there_is_no_table_of_balancers(virtual: VirtualDaemon) -> None:
    virtual.start(FILE)
    assert virtual.admin("/api/v1/cluster/balancers") == {"enabled": False}
