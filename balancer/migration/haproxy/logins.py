"""Logins of HAProxy: lists of users (its manual, section 12.2), and the script `auth-request.lua` of Authelia.

The script asks another service about the request, and stores the answer in a variable. Later rules test this variable
and refuse the request. `forward_auth` of our configuration replaces the script and these rules.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from balancer.migration.haproxy.options import Options
from balancer.migration.haproxy.sections import Section
from balancer.migration.logins import UnsupportedLoginError
from balancer.migration.units import present
from balancer.migration.words import flag, use

ACTIONS: Final = ("lua.auth-request", "lua.auth-intercept")
LET_IN: Final = "txn.auth_response_successful"
"""This variable is true if the service accepts the client."""

type Asked = tuple[str, tuple[str, ...]]
"""The name of a userlist, and groups. If the list of groups is not empty, a user must belong to one of the groups."""


def users_of(lists: Mapping[str, Section], asked: Iterable[Asked]) -> list[str]:
    """Return a line `NAME:HASH` for each user who may log in. Raises UnsupportedLoginError."""
    made: dict[str, str] = {}
    for name, groups in asked:
        section, wanted = lists.get(name), set(groups)
        if section is None:
            raise UnsupportedLoginError(f"there is no userlist {name}")
        if reason := next((line.reason for line in section.lines if line.reason), ""):
            raise UnsupportedLoginError(reason)
        members: set[str] = set()
        for line in section.all("group"):
            users = Options(line.args[1:]).take("users").split(",")
            members.update(users if use(*line.args[:1]) in wanted else ())
        for line in section.all("user"):
            user, options = use(*line.args[:1]), Options(line.args[1:])
            stored = options.take("password") or f"{{PLAIN}}{options.take('insecure-password')}"
            if (wanted & {*options.take("groups").split(",")} or not groups or user in members) and stored != "{PLAIN}":
                made[user] = f"{user}:{stored}"
    if not made:
        raise UnsupportedLoginError("this login has no counterpart")
    return list(made.values())


def forward_auth(words: list[str], pool: Callable[[str], str | None]) -> dict[str, Any]:
    """Return `forward_auth`. `pool` adds the pool for a backend and returns its name. Raises UnsupportedLoginError."""
    service = pool(words[0]) if len(words) > 1 else None
    if service is None:
        raise UnsupportedLoginError("the backend of the login service is missing")
    if "%" in words[1]:
        raise UnsupportedLoginError("the path of the login service depends on the request")
    use(*words[:2])
    flag(words[2:3], "GET", "HEAD", "*")  # the method of the question
    flag(words[3:4], "*")  # the fields that the service gets
    flag(words[5:6], "*", "-")  # the fields of a refusal that the client gets
    fields = use(*words[4:5]).strip("-")
    return {"pool": service, "path": words[1], **present(copy_headers=fields.split(",") if fields else [])}
