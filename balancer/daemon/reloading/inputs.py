"""The values from which a change of the configuration is decided. `gather` collects them."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

import msgspec

from balancer.config.model import Config
from balancer.daemon.loading.loader_messages import GoodConfig
from balancer.daemon.saved_state.applied_decisions import DecisionsPlan, Edit
from balancer.daemon.sources.found_backends import Listing
from balancer.daemon.sources.names.backend_names import Prefetched
from balancer.daemon.workers.backend_slots import Resolution


class Cause(Enum):
    START = auto()
    RELOAD = auto()
    DRY_RUN = auto()
    COMPARISON = auto()  # a dry run that asks neither DNS nor servers, and so shows no changed addresses
    REAPPLY = auto()  # something outside the file has changed, such as a certificate

    @property
    def reads_file(self) -> bool:
        """Only the file renames backends. A new container or registration at a known address is another server."""
        return self is not Cause.REAPPLY

    @property
    def is_dry(self) -> bool:
        return self in (Cause.DRY_RUN, Cause.COMPARISON)


class Change(NamedTuple):
    """What a caller asks for."""

    cause: Cause
    discard_live: bool = False
    edit: Edit | None = None


class Proposal(NamedTuple):
    """A file, and the slow answers that were awaited for it while backends could still change."""

    file: GoodConfig
    names: Prefetched | None = None
    listings: Mapping[str, Listing] | None = None  # of new sources, by pool


class Inputs(msgspec.Struct, frozen=True, kw_only=True):
    """All that the outside has said about a configuration, or about a part of it."""

    cause: Cause
    file: GoodConfig  # its `files` have all that workers need, also automatic certificates and the cookies' secret
    extended: Config  # the file with the routes and pools of containers
    decisions: DecisionsPlan
    wanted: Config  # `decisions.config` with the automatic certificates
    resolution: Resolution
    listings: Mapping[str, Listing] | None = None
    slots_with_sessions: frozenset[int] = frozenset()  # only for a reload and its dry run
