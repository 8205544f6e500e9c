"""What commands learn about the other balancers of a cluster."""

from unittest.mock import Mock

from balancer.admin.balancers import Balancers, BalancerStatus
from balancer.cli.other_balancers import with_other_version


def test_only_running_balancers_count_as_having_another_version() -> None:
    rows = (
        BalancerStatus(name="n1", state="ready", version="2"),
        BalancerStatus(name="n2", state="ready", version="1"),
        BalancerStatus(name="n3", state="missing"),
        BalancerStatus(name="n4", state="ready", version="2"),
    )
    daemon = Mock(decoded=Mock(return_value=Balancers(name="n1", balancers=rows)))
    assert with_other_version(daemon) == ["n2"]
