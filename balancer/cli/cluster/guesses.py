"""Hints for commands that users know from etcdctl, Consul and similar tools."""

from collections.abc import Mapping
from difflib import get_close_matches
from typing import Final

import click

_MEMBERS: Final = {
    **dict.fromkeys(("list", "ls"), "Use `balancer cluster members`."),
    **dict.fromkeys(("remove", "rm", "delete", "leave"), "Use `balancer cluster members remove NAME`."),
    **dict.fromkeys(
        ("add", "join"),
        "If `members` is a list, start the new machine with the same file and token. Otherwise, start it with "
        "`join: true`, and run `balancer cluster members add URL` and `balancer cluster members promote NAME`.",
    ),
    "promote": "If `members` is a list, votes move by themselves. Otherwise, use "
    "`balancer cluster members promote NAME`.",
    "update": "Write the new address into the member's file, and restart it. Its log then has the steps "
    "(`member.address_differs` or `member.failed`).",
}
_CLUSTER: Final = {
    **_MEMBERS,
    **dict.fromkeys(("member", "nodes", "peers"), _MEMBERS["list"]),
    **{f"member {word}": hint for word, hint in _MEMBERS.items()},
    **dict.fromkeys(("endpoint", "health", "info", "leader", "alarm"), "Use `balancer cluster status`."),
    **{word: f"Use `balancer cluster kv {word}`." for word in ("get", "put", "del", "watch")},
    **dict.fromkeys(
        ("init", "create", "bootstrap"),
        "Members found their cluster at their first start. `balancer example shared/machine` prints a file.",
    ),
    "delete": "Use `balancer cluster kv del KEY`, or `balancer cluster members remove NAME`.",
    **dict.fromkeys(("unlock", "elections"), "Use `balancer cluster locks`."),
    "backup": "Use `balancer cluster snapshot save FILE`.",
    "restore": "Use `balancer cluster snapshot restore FILE CONFIG`.",
    "move-leader": "Use `balancer cluster members transfer NAME`.",
    "certs": "Use `balancer cluster certificates CONFIG`.",
}
_CONFIG: Final = {
    **dict.fromkeys(("apply", "write", "put", "set", "create"), "Use `balancer config push FILE`."),
    **dict.fromkeys(("get", "read", "view", "pull", "dump"), "Use `balancer config show`."),
    **dict.fromkeys(("log", "versions"), "Use `balancer config history`."),
    **dict.fromkeys(("undo", "revert"), "Use `balancer config rollback`."),
    **dict.fromkeys(("list", "ls", "status"), "Use `balancer status --cluster`."),
    **dict.fromkeys(("check", "validate", "test"), "Use `balancer config push --dry-run FILE`, or `balancer check`."),
    "edit": "Save the output of `balancer config show`, edit it, and run `balancer config push FILE`.",
}
_HINTS: Final[Mapping[str | None, Mapping[str, str]]] = {"cluster": _CLUSTER, "members": _MEMBERS, "config": _CONFIG}


class HintingGroup(click.Group):
    """For an unknown command, the error names the one that does this."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        known = self.list_commands(ctx)
        if args[0] not in known and not ctx.resilient_parsing:
            hints = _HINTS[self.name]
            if hint := hints.get(" ".join(args[:2])) or hints.get(args[0]):
                ctx.fail(f"No such command {args[0]!r}. {hint}")
            if close := get_close_matches(args[0], known, n=1):
                ctx.fail(f"No such command {args[0]!r}. Did you mean {close[0]!r}?")
        return super().resolve_command(ctx, args)
