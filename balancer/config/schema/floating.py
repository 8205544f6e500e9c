"""The schema of `floating_address`."""

import ipaddress
import re
from typing import Annotated, Any, ClassVar

from pydantic import model_validator

from balancer.config import model
from balancer.config.schema.base import Base, OneOrMany, key, same
from balancer.config.schema.fields import Text, duration, located, of, or_auto
from balancer.config.schema.scalars import shown


def _address(text: str) -> str:
    """The length of a prefix is accepted, as keepalived's users write it, and has no effect."""
    try:
        address = ipaddress.ip_interface(text).ip
    except ValueError:
        raise ValueError(f"{shown(text)} is not an IP address; write one without a port, such as 10.0.0.100") from None
    if address.is_unspecified or address.is_loopback or address.is_multicast or address.is_link_local:
        raise ValueError(f"visitors cannot use {address}; write a free address of the balancers' network")
    return str(address)


def _interface(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_.@-]{1,15}", text):
        raise ValueError(f"{shown(text)} is not the name of an interface; `ip link` lists them")
    return text


class FloatingAddress(Base):
    """An address that one ready balancer of the cluster holds. A single value is the address."""

    short: ClassVar[str] = "addresses"

    addresses: Annotated[list[Annotated[str, of("IP address", _address)]], OneOrMany()] = key(
        description="IPv4 and IPv6 addresses, which move together. Balancers with the same first one share them.",
        example="10.0.0.100",
    )
    interface: Annotated[str, of("interface", _interface)] | None = key(
        None, description="Interface that gets the addresses. Unset: the one in their subnet."
    )
    command: Annotated[list[Text], OneOrMany()] = key(
        list,
        description="Program and arguments that make a cloud provider route the addresses to this machine. It runs as "
        "`user`, for at most 90 s, and again after a failure. Empty: the balancer announces them on the local network.",
    )
    takeover: Annotated[float | str, or_auto(duration("1s", "5m"))] = key(
        "auto",
        description="Time after which a silent holder loses the addresses. auto: 1s, or 10s with `command`, because "
        "providers are slow and limit calls.",
    )

    @model_validator(mode="before")
    @classmethod
    def _expand_list(cls, value: Any) -> Any:
        return {cls.short: value} if isinstance(value, list) else value


def plain_floating(section: FloatingAddress | None, base: str) -> model.FloatingAddress | None:
    if section is None:
        return None
    command = list(section.command)
    if command and "/" in command[0]:  # otherwise it is found in PATH
        command[0] = located(command[0], base)
    automatic = 10.0 if command else 1.0
    takeover = automatic if section.takeover == "auto" else section.takeover
    return same(section, model.FloatingAddress, command=command, takeover=takeover)
