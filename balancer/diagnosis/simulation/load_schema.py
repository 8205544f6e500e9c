"""What users may write in a described load. The types of the values are those of the configuration."""

import re
from typing import Annotated, Any, ClassVar

from pydantic import Field

from balancer.config.schema.base import Base, OneOrMany
from balancer.config.schema.fields import Name, choice, duration, duration_or_off, integer, integer_or_off, of, share
from balancer.config.schema.scalars import shown

BACKENDS_MAX = 10_000  # the largest pool size for which the balancer has been measured


def _number(least: float, most: float) -> Any:
    def parse(text: str) -> float:
        if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", text, re.ASCII):
            raise ValueError(f"{shown(text)} is not a number; write digits without a unit, such as 200 or 0.5")
        if not least <= float(text) <= most:
            raise ValueError(f"{shown(text)} is out of range; write {least:.10g} to {most:.10g}")
        return float(text)

    return of("number", parse)


_Moment = Annotated[float, duration("0s", "24h")]
_Length = Annotated[float, duration("1ms", "24h")]
_Work = Annotated[float, duration("0.01ms", "1h")]
_PerSecond = Annotated[float, _number(0, 1_000_000)]
_Share = Annotated[float, share("0%", "100%")]
_Slots = Annotated[int | None, integer_or_off(1, 1_000_000)]
# Defaults are texts, which are parsed like the values in a file.
_OFF: Any = "off"
_BEGINNING: Any = "0s"


class Time(Base):
    short: ClassVar[str] = "median"

    median: _Work = Field(examples=["10ms"])
    p99: _Work | None = None


class Span(Base):
    start: _Moment = Field(_BEGINNING, alias="from")
    length: _Length = Field(alias="for", examples=["10s"])


class Rate(Span):
    rate: _PerSecond = Field(examples=["3000"])


class Change(Span):
    every: _Length | None = None
    staggered: Annotated[str, choice("false", "true", "random")] = "false"
    time: Time | None = None
    slots: _Slots = _OFF
    state: Annotated[str, choice("up", "paused", "down")] | None = None
    fails: _Share | None = None


class Route(Base):
    name: Name = Field(examples=["report"])
    share: _Share = Field(examples=["5%"])
    cost: Annotated[float, _number(0.001, 100_000)] = Field(examples=["20"])


class Backend(Base):
    name: Name = Field(examples=["app"])
    count: Annotated[int, integer(1, BACKENDS_MAX)] | None = None
    weight: Annotated[int, integer(0, 65535)] = 1
    max_connections: _Slots = _OFF
    slots: _Slots = _OFF
    time: Time = Field(examples=["{median: 10ms, p99: 40ms}"])
    changes: Annotated[list[Change], OneOrMany()] = Field(default_factory=list)


class LoadFile(Base):
    duration: _Length = Field(examples=["60s"])
    rate: _PerSecond = Field(examples=["1000"])
    rates: Annotated[list[Rate], OneOrMany()] = Field(default_factory=list)
    deadline: Annotated[float | None, duration_or_off("1ms", "1h")] = _OFF
    routes: Annotated[list[Route], OneOrMany()] = Field(default_factory=list)
    backends: Annotated[list[Backend], OneOrMany()] = Field(examples=["[{name: app, count: 4, time: 10ms}]"])
