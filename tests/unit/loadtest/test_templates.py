"""Configurations of the load tests have no placeholder left when a program reads them."""

import pytest

from balancer.cli.local_config import read_local_config
from loadtest.harness.templates import fill

VALUES = {"FOLDER": "/srv", "WORKERS": 1, "PORT": 8080, "BACKENDS": "127.0.0.1:8000"}


def test_the_file_of_the_busy_site_loads(tmp_path):
    path = fill("peers/busy_balancer.yaml", tmp_path / "balancer.yaml", VALUES)
    [pool] = read_local_config(str(path)).config.pools
    assert pool.buffer_requests_is_auto


def test_a_missing_value_is_an_error(tmp_path):
    with pytest.raises(KeyError, match="PORT"):
        fill("peers/busy_balancer.yaml", tmp_path / "balancer.yaml", {k: v for k, v in VALUES.items() if k != "PORT"})
