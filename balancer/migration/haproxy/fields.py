"""Applies HAProxy's changes of header fields to routes, one after the other.

Invariant: the `Edits` of a route have the same effect as all its changes in their order.
"""

from typing import Final

from msgspec import Struct

from balancer.migration.plan import Edits, Place, Plan, Rule

_OF_BACKEND: Final = "changes of the backend"  # a key in the settings of a rule
_USUAL: Final = "usual fields of the backend"  # another such key
APPENDED: Final = "fields of options"  # another such key


class FieldChange(Struct):
    """A change of one field. `kind` is an attribute of `Edits`. With the value "", the field is removed."""

    kind: str
    name: str
    value: str
    place: Place
    plan: Plan

    def __call__(self, rule: Rule) -> None:
        part = self.kind.partition("_")[0]
        kinds = [kind for kind in Edits.__struct_fields__ if kind.startswith(part)]
        names = [(kind, name) for kind in kinds for name in getattr(rule.headers, kind)]
        earlier = [(kind, name) for kind, name in names if name.lower() == self.name.lower()]
        own: dict[str, str] = getattr(rule.headers, self.kind)
        same = next((name for kind, name in earlier if kind == self.kind), "")
        if self.kind.endswith("_add") and any(kind.endswith("_default") for kind, _ in earlier):
            self.plan.omit(self.place, f"with this line, the earlier default for {self.name} is never sent")
        if self.kind == part:
            for kind, name in earlier:
                del getattr(rule.headers, kind)[name]
        if self.kind == part or not same:
            own[self.name] = self.value
        elif self.kind.endswith("_add") and self.name.lower() != "set-cookie":
            own[same] += f", {self.value}"
        elif self.kind.endswith("_add"):
            self.plan.omit(self.place, "a route can add only one Set-Cookie")


def send_usual(name: str, rule: Rule, *, in_backend: bool = False, appends: bool = False) -> None:
    """Undo earlier changes of a request field, because a later line writes the value that the balancer sends anyway.

    A line that `appends` its value undoes only a removal. A backend's line also undoes the changes of the frontend.
    """
    for fields in (rule.headers.request, rule.headers.request_add):
        for own in [own for own, value in fields.items() if own.lower() == name.lower() and not (appends and value)]:
            del fields[own]
    if in_backend:
        rule.settings[_USUAL] = [*rule.settings.get(_USUAL, ()), (name, appends)]


def set_aside(rule: Rule) -> None:
    """Take a backend's changes of requests out of `rule`. HAProxy applies them after those of the frontend."""
    rule.settings[_OF_BACKEND] = (rule.headers.request, rule.headers.request_add, rule.settings.pop("host", ""))
    rule.headers.request, rule.headers.request_add = {}, {}


def restore(rule: Rule, place: Place, plan: Plan) -> None:
    """Apply the changes that `set_aside` has taken out."""
    for name, appends in rule.settings.pop(_USUAL, ()):
        send_usual(name, rule, appends=appends)
    replaced, added, host = rule.settings.pop(_OF_BACKEND, ({}, {}, ""))
    for kind, fields in (("request", replaced), ("request_add", added)):
        for name, value in fields.items():
            FieldChange(kind, name, value, place, plan)(rule)
    if host:
        rule.settings["host"] = host
    for name in rule.settings.pop(APPENDED, ()):  # HAProxy adds these fields after all rules
        send_usual(name, rule, appends=True)
