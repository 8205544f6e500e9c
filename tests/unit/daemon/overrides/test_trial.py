"""A rollback undoes what the reloads of a trial have done to the live changes, but not what an operator has done."""

from balancer.config.model import Backend
from balancer.daemon.overrides.backend_change import LiveChange
from balancer.daemon.overrides.live_changes import LiveChanges
from balancer.daemon.overrides.trial import Trial


def weights(**by_name: int) -> LiveChanges:
    changes = {
        ("app", name): LiveChange(pool="app", entry=Backend(name=name, host=name, port=80), weight=weight)
        for name, weight in by_name.items()
    }
    return LiveChanges(changes=changes)


def test_ended_and_renamed_settings_return() -> None:
    trial = Trial()
    trial.record(weights(removed=2, old=3, kept=4), weights(new=3, kept=4))
    trial.record(weights(new=3, kept=4), weights(new=3))
    assert trial.undone(weights(new=3)) == weights(removed=2, old=3, kept=4)


def test_what_an_operator_has_set_or_reset_meanwhile_stays() -> None:
    trial = Trial()
    trial.record(weights(removed=2, changed=3, reset=4), weights(changed=3, reset=4))
    assert trial.undone(weights(changed=7, further=8)) == weights(removed=2, changed=7, further=8)
