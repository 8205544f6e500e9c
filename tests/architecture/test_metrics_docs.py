"""Checks that the table of metric families, the manual and the metrics in the code agree."""

import re
from collections.abc import Callable
from pathlib import Path

from balancer.telemetry import metrics
from balancer.telemetry.metrics import BOUNDS, FAMILIES, SHOWN_BOUNDS, Family, Kind

PROJECT = Path(__file__).resolve().parent.parent.parent
SOURCES = sorted((PROJECT / "balancer").rglob("*.py"))


def test_the_shown_buckets_are_counted_and_include_the_released_ones() -> None:
    assert set(SHOWN_BOUNDS) < set(BOUNDS)
    released = {0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0}
    assert released < set(SHOWN_BOUNDS), "queries and alerts name them"


def test_the_manual_names_only_metrics_that_exist() -> None:
    folders = ("how-to", "concepts", "tutorial", "reference")
    pages = (page for folder in folders for page in (PROJECT / "docs" / folder).glob("*.md"))
    text = "".join(page.read_text(encoding="utf-8") for page in pages)
    named = set(re.findall(r"[`(]\b(balancer_[a-z0-9_]+_(?:total|seconds|bucket|up))\b", text))
    assert named
    assert {name.removesuffix("_bucket") for name in named} <= set(FAMILIES)


def test_names_follow_the_rules_of_prometheus() -> None:
    rules: dict[str, Callable[[Family], object]] = {
        "only lower-case words after the prefix": lambda each: re.fullmatch(
            r"(balancer|process)_[a-z0-9_]+", each.name
        ),
        "_total only for counters": lambda each: (
            each.name.endswith("_total") is (each.kind in (Kind.COUNTER, Kind.CODES))
        ),
        "histograms in seconds": lambda each: each.kind is not Kind.HISTOGRAM or each.name.endswith("_seconds"),
        "base units": lambda each: not re.search(r"_(ms|millis|kb|minutes)\b", each.name),
        "labels are free words": lambda each: all(
            re.fullmatch(r"[a-z_]+", label) and label not in ("le", "code") for label in each.labels
        ),
        "help is a sentence": lambda each: each.help.endswith("."),
    }
    breaches = [(each.name, rule) for each in FAMILIES.values() for rule, holds in rules.items() if not holds(each)]
    assert breaches == []


def test_every_metric_family_is_counted_somewhere() -> None:
    """The metrics of a process are read by their names, in `exposition.read_process`."""
    families = [name for name, value in vars(metrics).items() if isinstance(value, str) and value in FAMILIES]
    folders = ("proxy", "daemon", "fleet", "floating", "cluster")
    code = "\n".join(
        path.read_text(encoding="utf-8") for path in SOURCES if path.parts[len(PROJECT.parts) + 1] in folders
    )
    used = set(re.findall(r"\bmetrics\.(\w+)", code))
    others = [name for name in families if not name.startswith("PROCESS_")]
    assert [name for name in others if name not in used] == []
