"""No machine's wall clock decides for another, and nothing extends a duration."""

import pytest

from tests.support.virtual.daemon import CLIENT
from tests.support.virtual.deploying import BLUE, GREEN, file
from tests.support.virtual.fleet import Fleet, Machine

HOUR, YEAR = 3600.0, 365 * 86_400.0
ERRORS = [2 * HOUR, -2 * HOUR, 20 * YEAR, -20 * YEAR]


@pytest.fixture
def fleet(tmp_path):
    return Fleet(tmp_path)


def statuses(*machines: Machine) -> list[int]:
    return [each.virtual.ask().status for each in machines]


def skip(machine: Machine, seconds: float) -> None:
    """All leases end meanwhile, as in an election."""
    machine.virtual.loop.jump(seconds - 5)
    machine.virtual.advance(5)


def clock_problems(machine: Machine) -> list[str]:
    machine.virtual.advance(3)
    return [each["text"] for each in machine.virtual.admin("/api/v1/status")["problems"] if "clock" in each["kind"]]


@pytest.mark.parametrize("error", ERRORS)
def test_a_duration_is_the_same_at_a_wrong_clock_and_from_it(fleet, error):
    with fleet.machine("n1") as right, fleet.machine("n2", clock_error=error) as wrong:
        right.done("maintenance", "all", "--for", "1h")
        wrong.done("block", CLIENT, "--for", "30m")
        for seconds, status in ((1790, 403), (20, 503), (1780, 503), (20, 200)):
            skip(right, seconds)
            assert statuses(right, wrong) == [status] * 2
        right.virtual.advance(1)
        skip(right, 700)
        assert b"maintenance" not in b"".join(fleet.values("/balancer/decisions/"))


@pytest.mark.parametrize("scope", ["--cluster", "--local"])
@pytest.mark.parametrize("error", ERRORS[:2])
def test_a_clock_that_is_set_changes_only_the_date_that_is_shown(fleet, error, scope):
    with fleet.machine("n1") as only:
        only.done("maintenance", "all", "--for", "1h", scope)
        [before] = only.virtual.admin("/api/v1/restrictions")["restrictions"]
        only.virtual.processes.clock_error = error
        only.reload(GREEN)
        skip(only, HOUR - 10)
        [after] = only.virtual.admin("/api/v1/restrictions")["restrictions"]
        assert (after["until"] > before["until"], after["until"] != before["until"]) == (error > 0, True)
        assert 5 < int(only.virtual.ask().field("retry-after")) <= 10
        only.virtual.advance(11)
        assert statuses(only) == [200]


@pytest.mark.parametrize("error", ERRORS[:2])
def test_the_duration_outlasts_the_replacement_of_all_machines(fleet, error):
    with fleet.machine("idle", is_cut_off=True) as idle:
        with fleet.machine("n1") as old:
            old.done("maintenance", "all", "--for", "1h")
            skip(old, HOUR / 2)
            with fleet.machine("n2", clock_error=error) as new:
                assert statuses(new) == [503], "it serves only when it knows"
        with fleet.machine("n2", clock_error=2 * error) as restarted:
            skip(idle, HOUR / 2 - 30)
            assert statuses(restarted) == [503]
            skip(idle, 40)
            assert statuses(restarted) == [200]


def test_after_a_reboot_of_all_the_downtime_counts_and_a_wrong_clock_misleads_only_its_own_machine(fleet):
    with fleet.machines(file(BLUE), ("n1", "n2")) as (first, _):
        first.done("maintenance", "all", "--for", "90m")
    with fleet.machine("n2", clock_error=YEAR) as wrong:  # an hour later
        skip(wrong, 700)
        with fleet.machine("n1") as right:
            skip(right, 900)
            assert statuses(right) == [503]
            skip(right, 300)
            assert statuses(right) == [200]


@pytest.mark.parametrize("error", ERRORS[:2])
def test_a_machine_that_boots_with_a_wrong_clock_learns_the_rest_from_the_others(fleet, error):
    with fleet.machine("n1") as first:
        with fleet.machine("n2"):
            first.done("maintenance", "all", "--for", "1h")
        skip(first, HOUR / 2)
        with fleet.machine("n2", clock_error=error, boot="second") as rebooted:
            assert statuses(rebooted) == [503]
            rebooted.wire.snap()
            skip(first, HOUR / 2 + 10)
            assert statuses(first, rebooted) == [200, 200]


@pytest.mark.parametrize(("scope", "error"), [("--cluster", YEAR), ("--local", YEAR), ("--local", -YEAR)])
def test_a_clock_that_is_corrected_after_a_reboot_gives_the_right_end(fleet, scope, error):
    with fleet.machine("n1") as only:
        only.done("maintenance", "all", "--for", "90m", scope)
    with fleet.machine("n1", clock_error=error) as only:  # an hour later
        only.virtual.processes.clock_error = 0
        skip(only, 1700)
        assert statuses(only) == [503]
        skip(only, 200)
        assert statuses(only) == [200]


def test_a_start_waits_at_most_two_seconds_for_the_cluster(fleet):
    with fleet.machine("n1") as first:
        with fleet.machine("n2"):
            first.done("block", "192.0.2.1", "--for", "1h")
        began = first.virtual.now
        with fleet.machine("n2", is_cut_off=True) as alone:
            assert statuses(alone) == [200]
            assert 1.9 < first.virtual.now - began < 2.2


def test_status_names_the_machine_whose_clock_differs_until_it_is_set(fleet):
    with fleet.machines(file(BLUE)) as machines:
        assert [*map(clock_problems, machines)] == [[]] * 3
        machines[0].virtual.processes.clock_error = -180
        assert [*map(clock_problems, machines)] == [["the clock of n1 is 3 minutes behind that of n2"]] * 3
        machines[0].virtual.processes.clock_error = 0
        machines[1].wire.cut()  # its watch delivers late
        machines[0].virtual.advance(60)
        machines[1].wire.mend()
        assert [*map(clock_problems, machines)] == [[]] * 3


@pytest.mark.parametrize("error", [180, -YEAR])
def test_orders_need_no_common_time(fleet, error):
    with fleet.machine("n1") as right, fleet.machine("n2", clock_error=error) as wrong:
        for machine, address in ((right, GREEN), (wrong, BLUE)):
            machine.done("deploy", "app", address, "--cluster", "--drain-timeout", "0")
            assert right.addresses() == wrong.addresses() == [address]
