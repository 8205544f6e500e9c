"""While all backends of a pool are down, clients do not wait. They are served again after one health check."""

from tests.support.virtual.daemon import VirtualDaemon


def test_clients_get_503_at_once_and_200_within_a_check_after_the_return(virtual: VirtualDaemon) -> None:
    virtual.start("""
        workers: 2
        pools:
          app:
            backends: [10.0.0.1:80, 10.0.0.2:80]
            health_check: {path: /healthz, interval: 1s, healthy_after: 1}
    """)
    virtual.traffic(20, 2)
    for backend in virtual.backends():
        backend.crash()
    virtual.traffic(20, 3.5)  # three checks must fail
    assert {(call.status, call.seconds < 0.001) for call in virtual.traffic(20, 3)} == {(503, True)}
    for backend in virtual.backends():
        backend.connects = "accept"
    assert virtual.traffic(20, 1.25)[-1].wait().status == 200
