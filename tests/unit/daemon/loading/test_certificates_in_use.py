"""The metric, the log events and the warnings about certificates in use that expire."""

import time

import pytest
from structlog.testing import capture_logs

from balancer.config.model import (
    Bind,
    Certificate,
    ClusterTls,
    Config,
    Coordination,
    EmbeddedCluster,
    Listener,
    ListenerTls,
    Pool,
    PoolTls,
)
from balancer.daemon.loading import certificates_in_use
from balancer.daemon.loading.certificate_ends import DAY
from balancer.daemon.loading.certificates_in_use import CertificatesInUse
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from tests.support.network.certificates import Pair, authority, issued

TLS = ListenerTls(certificates=(Certificate(cert="c", key="k"),), client_ca="ca")
CONFIG = Config(
    listeners=(Listener(name="web", bind=(Bind(),), tls=TLS),),
    routes=(),
    pools=(Pool(name="p", tls=PoolTls(ca="ca")),),
)


def in_use(pair: Pair) -> tuple[CertificatesInUse, Aggregate]:
    counted = Aggregate()
    made = CertificatesInUse(counted)
    use(made, pair)
    return made, counted


def use(certificates: CertificatesInUse, pair: Pair, config: Config = CONFIG) -> None:
    for _ in certificates.configure(config, {"c": pair.cert, "k": pair.key, "ca": authority().cert}):
        pass


def test_the_metric_has_each_used_certificate_file_with_its_purpose() -> None:
    certificates, counted = in_use(issued("a.test"))
    for labels in (("c", "server"), ("ca", "client_ca"), ("ca", "backend_ca")):
        [ends] = counted.values(metrics.CERTIFICATE_END, labels)
        assert abs(ends - time.time() - 30 * DAY) < 3600
    renewed = issued("a.test", days=90)
    use(certificates, renewed)
    assert counted.values(metrics.CERTIFICATE_END, ("c", "server"))[0] > time.time() + 89 * DAY
    use(certificates, renewed, Config(listeners=(), routes=(), pools=()))
    assert list(counted.series(metrics.CERTIFICATE_END)) == []


def test_each_new_problem_is_logged_once() -> None:
    certificates, _ = in_use(issued("a.test", days=20))
    now = time.time()
    with capture_logs() as logged:
        for days in (0, 1, 7, 8, 19, 21, 22):
            certificates.look(now + days * DAY)
    assert [(line["event"], line["log_level"], line["file"]) for line in logged if line["file"] == "c"] == [
        ("certificate.needs_care", "warning", "c"),
        ("certificate.expired", "error", "c"),
    ]
    assert "expires on" in logged[0]["detail"]
    assert logged[0]["user"] == "listener web"


def test_a_renewed_certificate_can_cause_a_new_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    certificates, _ = in_use(issued("a.test", expired=True))
    assert certificates.warnings() == ["listener web: c: the certificate of a.test expired on 2020-01-02; renew it"]
    with capture_logs() as logged:
        certificates.look(time.time())
        use(certificates, issued("a.test"))
        assert certificates.warnings() == []
        certificates.look(time.time())
        certificates.look(time.time() + 29 * DAY)
    assert len(logged) > 1
    monkeypatch.setattr(certificates_in_use, "wall", lambda: time.time() + 29 * DAY)
    assert len(certificates.warnings()) == 3


def test_a_chain_file_in_the_wrong_order_causes_a_warning_but_still_works() -> None:
    pair, counted = issued("a.test"), Aggregate()
    certificates = CertificatesInUse(counted)
    files = {"c": authority().cert + pair.cert, "k": pair.key, "ca": authority().cert}
    for _ in certificates.configure(CONFIG, files):
        pass
    [warning] = certificates.warnings()
    assert warning.startswith("listener web: c has its certificates in the wrong order; write first that of its key")


def test_the_certificate_of_a_member_is_watched_as_well() -> None:
    """If this certificate expired, the member could not connect to the other members any more."""
    bind, tls = Bind(host="127.0.0.1"), ClusterTls(ca="ca", cert="c", key="k")
    member = EmbeddedCluster(name="n1", members={}, client=bind, peer=bind, data_dir="d", tls=tls)
    certificates = CertificatesInUse(Aggregate())
    config = Config(listeners=(), routes=(), pools=(), coordination=Coordination(embedded=member))
    use(certificates, issued("n1.test", expired=True), config)
    assert certificates.warnings() == ["member n1: c: the certificate of n1.test expired on 2020-01-02; renew it"]
