"""The files of config/monitoring, parsed."""

import json
from pathlib import Path
from typing import Any

import yaml

FOLDER = Path(__file__).parents[3] / "config" / "monitoring"


def alert_rules() -> dict[str, dict[str, Any]]:
    """The rules for Prometheus, by the name of the alert."""
    groups = yaml.safe_load((FOLDER / "alerts.yaml").read_text(encoding="utf-8"))["groups"]
    return {rule["alert"]: rule for group in groups for rule in group["rules"]}


def board() -> dict[str, Any]:
    """The board for Grafana."""
    found: dict[str, Any] = json.loads((FOLDER / "grafana.json").read_text(encoding="utf-8"))
    return found
