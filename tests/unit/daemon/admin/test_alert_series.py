"""Which pools count as in use for the alerts."""

from balancer.config.load import load
from balancer.daemon.admin.alert_series import AlertSeries
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.metrics import POOL_IN_USE

SITE = """
listeners:
  web: {bind: "127.0.0.1:80", forward_auth: {pool: login, path: /check}}
  sql: {bind: "127.0.0.1:81", tcp: {pool: database}}
routes:
  - pool: app
    fallback: sorry
    mirror: copy
    jwt: {issuer: "https://id.test", audience: api, pool: provider}
pools:
"""


def test_only_pools_that_visitors_need_are_in_use() -> None:
    counted = Aggregate()
    series = AlertSeries(counted)
    usual = {"app": 1, "login": 1, "database": 1, "provider": 1, "sorry": 0, "copy": 0}
    for pools in (usual | {"spare": 0}, usual):
        text = SITE + "".join(f"  {name}: {{backends: ['127.0.0.1:9']}}\n" for name in pools)
        list(series.update(load(text.encode(), "f.yaml", {}).config))
        assert {each.labels[0]: each.values[0] for [each] in counted.series(POOL_IN_USE)} == pools
