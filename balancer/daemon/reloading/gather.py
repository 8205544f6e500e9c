"""The first step of a change: asks the file, functions, DNS, sources, and the servers of deployed pools.

`read` and `propose` can take seconds, so backends keep changing meanwhile. `gather` runs while nothing else changes.

Invariant: the configuration in use stays as it is. A dry run leaves no answer of DNS and no secret behind.
"""

import asyncio
from dataclasses import dataclass

import msgspec

from balancer.config.model import Config
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.functions.functions import Functions
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.loading.loader import Loader
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig, Sources
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.part import NotUsableError
from balancer.daemon.reloading.deployed_pools import DeployedPools
from balancer.daemon.reloading.inputs import Cause, Change, Inputs, Proposal
from balancer.daemon.reloading.plan import Target
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions, DecisionsPlan, Edit
from balancer.daemon.sources.all_sources import AllSources
from balancer.daemon.sources.names.backend_names import TIMEOUT
from balancer.daemon.workers.backend_slots import Resolution
from balancer.fleet.saved.session_secret import SessionSecret

# If a change does not come from the file, DNS lookups of its new names get this many seconds. The limit is short,
# because an operator may be waiting for the change. If a name has no answer in this time, it is looked up again later.
NEW_NAME_TIMEOUT = 1.0


@dataclass(frozen=True, kw_only=True)
class Gatherer:
    loader: Loader
    functions: Functions
    sources: AllSources
    decisions: AppliedDecisions
    health: HealthChecks
    certificates: AutomaticCertificates
    session_secret: SessionSecret

    async def read(self, sources: Sources) -> GoodConfig:
        """Raises NotUsableError."""
        answer = await self.loader.load(sources)
        if isinstance(answer, BadConfig):
            raise NotUsableError(*answer.problems)
        return answer

    async def propose(self, file: GoodConfig) -> Proposal:
        """Raises NotUsableError. Call `settle` in any case."""
        file = await self._with_functions(file, may_fail=False)
        # Names come first, because they may take seconds, in which a list of pods would become stale.
        names = await self.sources.names.prefetch(file.config, self._with_decided_backends)
        return Proposal(file, names, await self.sources.prepare(file.config))

    async def propose_first(self, file: GoodConfig, *, is_upgrade: bool) -> Proposal:
        """Like `propose`. Nothing serves yet, so `gather` can wait for DNS."""
        file = await self._with_functions(file, may_fail=not is_upgrade)
        return Proposal(file, listings=await self.sources.prepare(file.config))

    async def settle(self, in_use: Prepare) -> None:
        """End what a proposal has started in vain."""
        await self.functions.settle(in_use)

    async def _with_functions(self, file: GoodConfig, *, may_fail: bool) -> GoodConfig:
        sockets, problems, warnings = await self.functions.propose(file.config, may_fail=may_fail)
        if problems:
            raise NotUsableError(*problems)
        return msgspec.structs.replace(file, files=file.files | sockets, warnings=(*file.warnings, *warnings))

    def _with_decided_backends(self, config: Config) -> Config:
        return self.decisions.plan(config).config

    async def gather(self, change: Change, proposal: Proposal) -> Inputs:
        """Raises NotUsableError, and the exceptions of the change's `edit`."""
        extended = await self.sources.containers.extend(proposal.file.config)
        if change.cause is Cause.COMPARISON:
            decisions = self.decisions.plan(self.sources.names.expanded(extended), discard=change.discard_live)
            resolution = Resolution({})
        else:
            decisions, resolution = await self._look_up(change, extended, proposal)
        await asyncio.sleep(0)  # with a large configuration, each step takes tens of milliseconds
        wanted = await self.certificates.expand(decisions.config)
        files = proposal.file.files | self.certificates.files(wanted)
        if not change.cause.is_dry:
            files |= self.session_secret.files(wanted)
        is_reload = change.cause in (Cause.RELOAD, Cause.DRY_RUN)
        return Inputs(
            cause=change.cause,
            file=msgspec.structs.replace(proposal.file, files=files),
            extended=extended,
            decisions=decisions,
            wanted=wanted,
            resolution=resolution,
            listings=proposal.listings,
            slots_with_sessions=self.decisions.slots_with_sessions() if is_reload else frozenset(),
        )

    async def _look_up(self, change: Change, config: Config, proposal: Proposal) -> tuple[DecisionsPlan, Resolution]:
        """The decisions are planned here, because they say which servers and names must be asked."""
        cause = change.cause
        fetched = proposal.names
        again = cause is Cause.START
        keep = not cause.is_dry
        timeout = TIMEOUT if again else NEW_NAME_TIMEOUT
        expanded = await self.sources.names.expand(config, again=again, keep=keep, timeout=timeout, fetched=fetched)
        decisions = self.decisions.plan(expanded, discard=change.discard_live, edit=change.edit)
        if cause.reads_file and decisions.kept.deployed:
            review = await DeployedPools(self.sources.names, self.health, proposal.file.files).review(
                decisions.kept, decisions.file
            )
            decisions = self.decisions.plan(expanded, discard=change.discard_live, review=review, edit=change.edit)
        return decisions, await self.sources.names.resolve(
            decisions.config, again=again, keep=keep, timeout=timeout, fetched=fetched
        )

    async def gather_pools(self, part: Config, edit: Edit | None) -> Inputs:
        """Like `gather`, in O(backends of `part`)."""
        expanded = await self.sources.names.expand(part, again=False, timeout=NEW_NAME_TIMEOUT)
        decisions = self.decisions.plan(expanded, edit=edit, is_part=True)
        resolution = await self.sources.names.resolve(decisions.config, again=False, timeout=NEW_NAME_TIMEOUT)
        return Inputs(
            cause=Cause.REAPPLY,
            file=GoodConfig(part),
            extended=part,
            decisions=decisions,
            wanted=decisions.config,
            resolution=resolution,
        )

    def follow(self, target: Target) -> None:
        """Keep the containers, names and certificates of `target` up to date, because it is in use."""
        self.sources.containers.use(target.as_read)
        self.sources.names.use(target.config, target.resolution)
        self.certificates.use(target.config)
