"""The base of all plain structures of the configuration."""

import msgspec


class Struct(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The base class. Subclasses repeat `frozen` and `kw_only`, because type checkers do not see inherited options."""


def with_shared_defaults[Part: Struct](part: Part) -> Part:
    """Return an equal object, in which each value that equals its default is the default object itself.

    msgspec omits only such values. For a usual pool, the others are half of the encoding, and of the decoded objects.
    """
    defaults = zip(reversed(part.__struct_fields__), reversed(part.__struct_defaults__), strict=False)
    equal = {
        name: default
        for name, default in defaults
        if (value := getattr(part, name)) is not default and type(value) is type(default) and value == default
    }
    return msgspec.structs.replace(part, **equal)
