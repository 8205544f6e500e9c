"""Rules that divide their requests among pools.

Until the file is written, such a rule is an ordinary rule for its heaviest pool, with a `Shares` in its settings. So
readers need not know about it when they change or copy rules.
"""

from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Final

from msgspec import Struct

from balancer.config.model.routes import SHARES_MAX
from balancer.migration.plan import Loss, Place, Plan, Rule
from balancer.migration.units import present

SPLIT: Final = "split"


class Shares(Struct):
    """`parts` add up to 1. `hosts` has the Host header that each pool gets, as `host` of a rule has it."""

    parts: dict[str, Fraction]
    hosts: dict[str, str]
    by: str = ""


def shares_of(rule: Rule) -> Shares | None:
    """Return None unless the rule sends all its requests to pools, and divides them."""
    return rule.settings.get(SPLIT) if rule.action.keys() == {"pool"} else None


def pools_of(rule: Rule) -> list[str]:
    shares = shares_of(rule)
    return [rule.action.get("pool", "")] if shares is None else list(shares.parts)


def rename_pools(rule: Rule, names: Mapping[str, str]) -> None:
    """`names` has a name for each pool of `pools_of`."""
    rule.action["pool"] = names[rule.action["pool"]]
    if shares := shares_of(rule):
        shares.parts = {names[name]: part for name, part in shares.parts.items()}
        shares.hosts = {names[name]: host for name, host in shares.hosts.items()}


def joined(choices: Sequence[tuple[Fraction, Rule]], by: str = "") -> Rule | None:
    """Return one rule that gives each choice its part of the requests, with the condition of the last choice.

    Returns None if the choices differ in more than their pools, because a route has the same settings for all.
    """
    last = choices[-1][1]
    shares = Shares({}, {}, by)
    for part, rule in choices:
        if rule.action.keys() != {"pool"} or _effect(rule) != _effect(last):
            return None
        pool = rule.action["pool"]
        inner = shares_of(rule) or Shares({pool: Fraction(1)}, {pool: rule.settings.get("host", "keep")})
        shares.hosts |= inner.hosts
        for name, inner_part in inner.parts.items():
            shares.parts[name] = shares.parts.get(name, Fraction(0)) + part * inner_part
    if len(shares.parts) > SHARES_MAX:
        return None
    made = last.copy(last.match)
    made.action["pool"] = max(reversed(shares.parts), key=shares.parts.__getitem__)
    if len(shares.parts) > 1:
        made.settings[SPLIT] = shares
    return made


def _effect(rule: Rule) -> object:
    return rule.headers, {key: value for key, value in rule.settings.items() if key not in (SPLIT, "host")}


def write_split(rule: Rule, plan: Plan) -> None:
    """Turn the `Shares` of a rule into its action. No reader or layout step may see the rule afterwards."""
    shares = shares_of(rule)
    if shares is not None:
        weights = {name: _percent(part) for name, part in sorted(shares.parts.items(), key=lambda each: -each[1])}
        if any("sticky" in plan.pools[name].settings for name in weights if name in plan.pools):
            plan.remark("A visitor with a sticky session stays in its pool of a `split`, while that pool has a share.")
        rule.action = {SPLIT: {"weights": weights, **present(by=shares.by)}}
    elif SPLIT in rule.settings and "pool" in rule.action:
        advice = f"a route with `files` has only one pool, so {rule.action['pool']} gets all requests without a file"
        plan.omit(rule.place or Place(plan.product, 0), advice, Loss.BROKEN)
    rule.settings.pop(SPLIT, None)


def _percent(part: Fraction) -> str:
    return f"{float(100 * part):.4f}".rstrip("0").rstrip(".") + "%"
