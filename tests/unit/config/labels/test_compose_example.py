"""The labels in config/compose can be used with the configuration there."""

from pathlib import Path

import yaml

from tests.support.containers.labelled import Made, container

FOLDER = Path(__file__).parents[4] / "config" / "compose"


def test_the_labels_of_the_example_are_supported() -> None:
    services = yaml.safe_load((FOLDER / "compose.yaml").read_text(encoding="utf-8"))["services"]
    networks = {"shop_web": "10.0.0.7"}
    made = Made(
        container("shop-app-1", *services["app"]["labels"], networks=networks),
        file=(FOLDER / "balancer.yaml").read_text(encoding="utf-8"),
    )
    assert made.problems == []
    assert made.routes["shop"].match.hosts == ("shop.localhost",)
    assert made.pools["shop"].backends[0].host == "10.0.0.7"
