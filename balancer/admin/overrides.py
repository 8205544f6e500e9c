"""What commands have set in place of the file, and the way back. The start, `reload` and `status` show it."""

import shlex

import msgspec

DISCARD_ALL = "`balancer reload --discard-live` for all live changes"


class Override(msgspec.Struct, frozen=True):
    pool: str
    text: str
    remedy: str

    def __str__(self) -> str:
        return f"differs from the file: pool {self.pool}: {self.text}. To go back: {self.remedy}"


def command(*words: str) -> str:
    return f"`balancer {shlex.join(words)}`"


def commands_to_end(pool: str, backend: str, *options: str, drained: bool, weight: int | None) -> str:
    commands = []
    if drained:
        commands.append(command("undrain", pool, backend, *options))
    if weight is not None:
        commands.append(command("weight", pool, backend, "file", *options))
    return " and ".join(commands)
