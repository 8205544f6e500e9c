"""The table of interfaces calls real balancers, and counts no failed call."""

import pytest
from click.testing import CliRunner

from loadtest.daemon.interfaces.command import main, measure
from loadtest.daemon.interfaces.inputs import Size
from loadtest.daemon.interfaces.rows import ROWS, Row
from loadtest.harness.builds import CHECKOUT
from loadtest.harness.processes import RunError


def test_a_word_without_a_row_gets_the_names_of_all() -> None:
    done = CliRunner().invoke(main, ["--only", "nothing"])
    assert done.exit_code == 2
    assert all(row.name in done.output for row in ROWS)


@pytest.mark.ci
@pytest.mark.real_part("nginx")
def test_each_interface_has_a_cost_and_a_failed_command_ends_the_run() -> None:
    rows = [row for row in ROWS if not row.name.startswith("command") or "kv watch" in row.name]
    failing = Row("command: a refused one", lambda site: site.run("drain unknown a"))
    costs = measure(CHECKOUT, Size(pools=10, keys=15, lines=10), [*rows, failing])
    for row in rows:
        assert next(costs).cpu > 0, row.name
    with pytest.raises(RunError, match="`balancer drain unknown a` exited with 1"):
        next(costs)
