"""Weighted services for TCP."""

from pathlib import Path

import pytest

from balancer.migration.plan import MigrationError
from tests.support.samples.imported import imported

FILE = """
entryPoints: {db: {address: ":5432"}}
tcp:
  routers: {all: {rule: "HostSNI(`*`)", entryPoints: [db], service: %s}}
  services:
    outer: {weighted: {services: [{name: both, weight: 1}, {name: canary, weight: 1}]}}
    both: {weighted: {services: [{name: current, weight: 100}, {name: canary, weight: 0}]}}
    ring: {weighted: {services: [{name: nowhere}]}}
    current: {loadBalancer: {servers: [{address: "10.0.0.1:5432"}]}}
    canary: {loadBalancer: {servers: [{address: "10.0.0.2:5432"}]}}
"""


def test_the_servers_form_one_pool_with_weights(tmp_path: Path) -> None:
    made = imported(FILE % "both", tmp_path, "traefik.yml")
    assert [int(each["weight"]) for each in made.pools["both"]["backends"]] == [100, 0]


def test_a_service_may_combine_one_that_follows_it(tmp_path: Path) -> None:
    made = imported(FILE % "outer", tmp_path, "traefik.yml")
    assert made.pools["outer"]["backends"] == ["10.0.0.1:5432", "10.0.0.2:5432"]


def test_the_error_names_the_router_that_cannot_be_imported(tmp_path: Path) -> None:
    with pytest.raises(MigrationError, match="all cannot be imported: the service nowhere in it has no servers"):
        imported(FILE % "ring", tmp_path, "traefik.yml")
