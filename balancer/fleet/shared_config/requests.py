"""The paths of the admin API for `balancer config` and `balancer secret`. They show versions, and run pushes."""

import asyncio
from typing import Final
from urllib.parse import parse_qsl

import msgspec
from msgspec.structs import replace

from balancer.admin import secrets
from balancer.admin.api import Paths, json_response, reading
from balancer.admin.authors import Author
from balancer.admin.change_requests import BadRequestError, author_of, decoded_body
from balancer.admin.changes import OutOfReachError, RefusedChangeError
from balancer.admin.secrets import SecretList, SecretsChange
from balancer.admin.shared_config import (
    ANOTHER_PUSH,
    PATH,
    PUSH_PATH,
    TEXT_MAX,
    Base,
    PushRequest,
    Shared,
    base_in,
    without_base,
)
from balancer.admin.status import time_text
from balancer.clock import monotonic, wall
from balancer.cluster.store.errors import CoordinationError
from balancer.config.model.config import NAME, NAME_RULE
from balancer.config.reading.shared_parts import SECRETS
from balancer.config.schema.scalars import shown
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import KeySpace
from balancer.fleet.order_relay import SHARED_CONFIG, OrderRelay
from balancer.fleet.presence.reports import NOT_REPORTED, Reports
from balancer.fleet.presence.roster import Roster
from balancer.fleet.presence.survey import Survey
from balancer.fleet.shared_config import secret_changes
from balancer.fleet.shared_config.current_versions import NO_VERSION
from balancer.fleet.shared_config.follower import Follower
from balancer.fleet.shared_config.orders import Order, Verdict, unseal
from balancer.fleet.shared_config.participant import Participant
from balancer.fleet.shared_config.rollout import Balancers, Rollout
from balancer.fleet.token_rotation import TokenRotation
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.containment import contained, keep_all_running

log = get_logger()

_VERDICT_WITHIN: Final = 900.0  # as long as `balancer reload` waits
_SEND_ATTEMPTS: Final = 3  # a stall or an election can spoil one, and a repeated order does no harm
_PUSHES_KEPT: Final = 8  # finished ones, whose commands may not have read the result yet
_NO_CLUSTER: Final = "this balancer does not reach its cluster; see `balancer cluster status`"


class SharedConfigRequests:
    """Answers `balancer config`, and the orders of pushes at other balancers. `run` also runs the `follower`."""

    def __init__(
        self,
        keys: KeySpace,
        follower: Follower,
        relay: OrderRelay,
        *,
        reports: Reports,
        roster: Roster,
        survey: Survey,
        rotation: TokenRotation,
    ) -> None:
        self.follower = follower
        self.participant = Participant(keys, follower)
        self._keys = keys
        self._relay = relay
        self._nodes = keys.nodes
        self._reports = reports
        self._rotation = rotation
        self._balancers = Balancers(
            running=lambda: keys.nodes.running,
            reports=reports.of_live,
            missing=roster.missing,
            unreached=survey.listening_without_balancer,
            ask=self._ask,
        )
        self._rollouts: dict[str, Rollout] = {}
        self._task: asyncio.Task[None] | None = None
        self.paths: Paths = {
            PATH: reading(self._show),
            PUSH_PATH: {**reading(self._progress), "POST": self._begin, "DELETE": self._cancel},
            secrets.PATH: {**reading(self._list_secrets), "POST": self._change_secrets},
        }

    async def run(self) -> None:
        works = {"shared configurations": self.follower.run, "shared versions": self.follower.current.run}
        try:
            await keep_all_running(works)
        finally:
            self.participant.close()
            if self._task is not None:
                self._task.cancel()

    # ---- versions

    async def _show(self, request: Request) -> Response:
        name = dict(parse_qsl(request.query)).get("name", "")
        return json_response(await self._version(name, _number_in(request, "version")))

    async def _version(self, name: str, number: int) -> Shared:
        """The defaults are the only name, and its current version."""
        current = self.follower.current
        is_fresh = await current.refresh()
        name = name or self._only_name()
        copies = {each: copy for each, copy in current.copies.items() if each != SECRETS}
        copy = copies.get(name)
        if copy is None:
            reason = current.complaints.get(name) or f"the names are: {', '.join(copies) or 'none'}"
            reason = reason if is_fresh else "the cluster does not answer"
            raise BadRequestError(404, "not_found", f"no version of {shown(name)} is known; {reason}")
        complaint = current.complaint(name) if is_fresh else "the cluster does not answer"
        note = complaint and f"this is what {self._keys.name} has seen last; {complaint}"
        shared = Shared(name=name, number=copy.number, text=copy.text, history=list(copy.history), note=note)
        shared = replace(shared, deployments=self.follower.replacements(with_local=True))
        if number in (0, copy.number):
            return shared
        version = next((each for each in copy.history if each.number == number), None)
        if version is None:
            kept = f"{copy.history[0].number} to {copy.number}"
            raise BadRequestError(404, "not_found", f"{name} has no version {number}; its versions are {kept}")
        try:
            stored = await current.store_of(name)
            return replace(shared, number=number, text=await stored.text(name, version))
        except CoordinationError as error:
            raise OutOfReachError(str(error)) from None
        except UnreadableJsonError as error:
            raise RefusedChangeError(str(error)) from None

    def _only_name(self) -> str:
        included = [name for name in self.follower.in_use if name != SECRETS]
        names = included or [name for name in self.follower.current.copies if name != SECRETS]
        if not names:
            raise BadRequestError(404, "not_found", "there is no shared configuration; `balancer config push` adds one")
        if len(names) > 1:
            raise BadRequestError(400, "bad_query", f"name one of the shared configurations: {', '.join(names)}")
        return names[0]

    # ---- secrets

    async def _list_secrets(self, request: Request) -> Response:
        current = self.follower.current
        is_fresh = await current.refresh()
        complaint = current.complaints.get(SECRETS) if is_fresh else "the cluster does not answer"
        known = current.copies.get(SECRETS)
        is_doubtful = complaint and (known is not None or complaint != NO_VERSION)
        note = f"this is what {self._keys.name} has seen last; {complaint}" if is_doubtful else ""
        return json_response(SecretList(secrets=secret_changes.listed(known), note=note))

    async def _change_secrets(self, request: Request) -> Response:
        change = decoded_body(request, SecretsChange, '{"put": {"site.key": "BASE64"}}')
        secret_changes.validate(change)
        current = self.follower.current
        if not await current.refresh():
            raise OutOfReachError(_NO_CLUSTER)
        try:
            stored = await current.store_of(SECRETS)
        except UnreadableJsonError as error:
            raise RefusedChangeError(str(error)) from None
        known = current.copies.get(SECRETS)
        complaint = current.complaints.get(SECRETS, NO_VERSION)
        if complaint != NO_VERSION and not change.force:
            kept = f"the {len(secret_changes.listed(known))} that {self._keys.name} has seen last"
            raise RefusedChangeError(f"{complaint}. With --force, all stored secrets are replaced by {kept}")
        if not change.force:
            secret_changes.check_certificates(known, change, wall())
        author = self._author_of(request)
        text = secret_changes.changed_text(known, change, author=author.by, time=time_text(wall()))
        wanted = PushRequest(name=SECRETS, text=text, dry_run=change.dry_run, force=change.force)
        rollout = Rollout(
            wanted,
            stored,
            self._balancers,
            author=author,
            base=None
            if known is None and complaint != NO_VERSION
            else Base(0, known.history[-1].digest if known else ""),
            known=known,
            decision=secret_changes.in_words(change),
            put_secrets=tuple(change.put),
        )
        return self._start(rollout, wanted)

    # ---- pushes

    async def _begin(self, request: Request) -> Response:
        wanted = decoded_body(request, PushRequest, '{"name": "site", "text": "routes: ..."}')
        number = _number_in(request, "base")
        base = Base(number) if number else base_in(wanted.text, wanted.name)
        wanted = replace(wanted, text=without_base(wanted.text))
        _validate(wanted)
        if (await self._keys.signers()).others:  # a balancer that has just started may not have compared the tokens yet
            self._rotation.agree()
        if not (await self._keys.signers()).full:
            raise RefusedChangeError(
                "versions are signed; set `admin.token_file`, with one token at all balancers, or use a cluster token"
            )
        if not wanted.text.strip():
            wanted = replace(wanted, text=(await self._version(wanted.name, wanted.restores)).text)
        author = self._author_of(request, wanted.author)
        current = self.follower.current
        rollout = Rollout(
            wanted,
            await current.store_of(wanted.name),
            self._balancers,
            author=author,
            base=base,
            known=current.copies.get(wanted.name),
            deployments=self.follower.replacements(with_local=len(self._nodes.running) == 1),
        )
        return self._start(rollout, wanted)

    def _author_of(self, request: Request, account: str = "") -> Author:
        stated = author_of(request)
        return Author(stated.by or f"{account}@{self._keys.name}".removeprefix("@"), stated.message)

    def _start(self, rollout: Rollout, wanted: PushRequest) -> Response:
        if self._keys.name not in self._nodes.running:
            raise OutOfReachError(_NO_CLUSTER)
        if self._task is not None and not self._task.done():
            raise RefusedChangeError(ANOTHER_PUSH)
        self._rollouts = dict([*self._rollouts.items(), (rollout.push.id, rollout)][-_PUSHES_KEPT:])
        self._task = asyncio.create_task(_run(rollout, wanted))
        return json_response(rollout.push)

    async def _progress(self, request: Request) -> Response:
        return json_response(self._rollout_in(request).push)

    async def _cancel(self, request: Request) -> Response:
        rollout = self._rollout_in(request)
        rollout.is_cancelled = True
        return json_response(rollout.push)

    def _rollout_in(self, request: Request) -> Rollout:
        rollout = self._rollouts.get(dict(parse_qsl(request.query)).get("id", ""))
        if rollout is None:
            message = "this daemon does not know the push; `balancer config history` shows whether it was stored"
            raise BadRequestError(404, "not_found", message)
        return rollout

    async def _ask(self, balancer: str, order: Order) -> Verdict | None:
        failures = 0
        deadline = monotonic() + _VERDICT_WITHIN
        while balancer == self._keys.name or balancer in self._nodes.running:
            try:
                verdict = await self._ask_once(balancer, order)
            except OutOfReachError as error:
                failures += 1
                verdict = Verdict(is_pending=failures < _SEND_ATTEMPTS, problems=[str(error)])
            else:
                failures = 0
            if not verdict.is_pending:
                return verdict
            if monotonic() > deadline:
                return Verdict(problems=[f"it has not finished within {_VERDICT_WITHIN:g} s"])
        return None

    async def _ask_once(self, balancer: str, order: Order) -> Verdict:
        if balancer == self._keys.name:
            return await self.participant.verdict(order)
        text = msgspec.json.encode(replace(order, reads_aes=True)).decode()
        answer = await self._relay.send(balancer, SHARED_CONFIG, text, is_patient=False)
        if answer.status == 200:
            return unseal(answer.body, await self._keys.keyring())
        report = self._reports.of_live().get(balancer)
        if report is not None and report.reason != NOT_REPORTED and not report.shared:
            return Verdict(includes=False)  # a machine that is only a member needs no token
        return Verdict(problems=[answer.body])


def _number_in(request: Request, key: str) -> int:
    number = dict(parse_qsl(request.query)).get(key, "0")
    if not (number.isascii() and number.isdigit() and len(number) < 20):
        raise BadRequestError(400, "bad_query", f"{key} {shown(number)} is no number")
    return int(number)


def _validate(wanted: PushRequest) -> None:
    if not NAME.fullmatch(wanted.name):
        raise BadRequestError(400, "bad_body", f"{shown(wanted.name)} is no name; {NAME_RULE}")
    if not wanted.text.strip() and not wanted.restores:
        raise BadRequestError(400, "bad_body", "a push has a `text` that is not empty, or `restores`")
    if len(wanted.text.encode()) > TEXT_MAX:
        raise BadRequestError(413, "body_too_large", f"a text has at most {TEXT_MAX:,} bytes; use several names")


async def _run(rollout: Rollout, wanted: PushRequest) -> None:
    push = rollout.push
    try:
        with contained("shared configurations"):
            await rollout.run()
    finally:
        if push.result == "running":
            push.result = "incomplete"
            push.summary = f"the daemon has broken off the push; {rollout.listing} shows whether it was stored"
        if not wanted.dry_run:
            log.info(events.SHARED_CONFIG_PUSHED, name=wanted.name, result=push.result, summary=push.summary)
