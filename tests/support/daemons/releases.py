"""The one earlier version that tests and load tests run."""

BASELINE = "4a5e11bbe"
"""The oldest commit that `balancer upgrade` starts from. Comparisons and tests of upgrades run its code."""

BASELINE_VERSION = "0.9.0.post20270108192659+g4a5e11bbe8"
