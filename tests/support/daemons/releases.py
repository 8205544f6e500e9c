"""The one earlier version that tests and load tests run."""

BASELINE = "f2057a2ff"
"""The oldest commit that `balancer upgrade` starts from. Comparisons and tests of upgrades run its code."""

BASELINE_VERSION = "0.10.0.post20270110034902+gf2057a2ff2"
