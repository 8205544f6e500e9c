"""What the callers of one member may do with keys and leases while users are not enabled.

Each kind of caller has a built-in role, which `permissions.may` checks like the roles of users:

- The balancer itself, the admin token and the right `admin` may do everything.
- The right `register` has all keys outside /balancer/. So has everybody at a member with `insecure: true`.
- Other programs, with or without a certificate, also cannot change the keys below a prefix of `backends_from`.
"""

from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from balancer.cluster.store import checks
from balancer.cluster.store.anonymous import OWN_NUMBERS, RIGHTS, around_own_keys
from balancer.cluster.store.command import Caller, Credential
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.permissions import may
from balancer.cluster.store.refusals import ADMIN_NEEDED, CREDENTIAL_NEEDED, REGISTER_NEEDED
from balancer.cluster.store.registration_rules import RegistrationRules, vouchers_for
from balancer.cluster.store.requests import RangeRequest, TxnRequest
from balancer.cluster.store.responses import RangeResponse
from balancer.cluster.store.state_machine import StateMachine

_ADMINS: Final = frozenset((Credential.ADMIN_CERTIFICATE, Credential.ADMIN_TOKEN, Credential.OWN_CONNECTION))
_REGISTRARS: Final = frozenset((Credential.ADMIN_CERTIFICATE, Credential.ADMIN_TOKEN, Credential.REGISTRAR))


def is_admin(caller: Caller) -> bool:
    return caller.credential in _ADMINS


def not_admin(caller: Caller) -> CoordinationError:
    return (CREDENTIAL_NEEDED if caller.credential is None else ADMIN_NEEDED).error()


class ProgramRights:
    def __init__(self, machine: Callable[[], StateMachine]) -> None:
        self.everybody_registers = False
        self._machine = machine
        self._rules = RegistrationRules()

    def is_limited(self, caller: Caller) -> bool:
        """Whether these rules restrict the caller. They do not if the cluster has users."""
        return not is_admin(caller) and not self._machine().users.enabled

    def check(self, caller: Caller, request: object) -> None:
        """Raise CoordinationError if a limited caller lacks a right. Serve a read with `around_own_keys`."""
        machine = self._machine()
        if caller.ticket is not None and caller.ticket.seq >= OWN_NUMBERS:
            raise not_admin(caller)
        if isinstance(request, RangeRequest):
            if may(RIGHTS, machine.leases, request) or around_own_keys(request.key, request.range_end):
                return
        elif may(RIGHTS if self._registers(caller) else self._rules.at(machine.space).rights, machine.leases, request):
            return
        checks.check(request)  # as with users, an invalid request is reported first
        raise REGISTER_NEEDED.error() if may(RIGHTS, machine.leases, request) else not_admin(caller)

    def deletable_parts(self, caller: Caller, key: bytes, range_end: bytes) -> list[tuple[bytes, bytes]]:
        """Return the parts that replace a deletion of a range across the balancers' keys, or nothing."""
        parts = around_own_keys(key, range_end) if range_end and self.is_limited(caller) else []
        if self._registers(caller):
            return parts
        writable = self._rules.at(self._machine().space).rights.writable
        spared = [each for part in parts for each in writable.within(*part)]
        if len(spared) > checks.OPERATIONS_MAX:
            raise not_admin(caller)
        return spared

    def is_adopted_lease(self, lease: int) -> bool:
        """Whether everybody may renew this lease, so that no pool becomes empty by an upgrade."""
        machine = self._machine()
        rules = self._rules.at(machine.space)
        return not machine.users.enabled and rules.is_adopted_lease(machine.space, machine.leases, lease)

    def vouchers(self, caller: Caller, request: object) -> Iterator[TxnRequest]:
        """Return what the member must apply before this request."""
        machine = self._machine()
        if caller.credential not in _REGISTRARS or machine.users.enabled:
            return iter(())
        return vouchers_for(machine.space, request)

    def for_pool(self, answer: RangeResponse) -> RangeResponse:
        """Mark the keys that were written without a credential before their prefix was guarded."""
        machine = self._machine()
        if self.everybody_registers or machine.users.enabled:
            return answer
        rules = self._rules.at(machine.space)
        return replace(answer, kvs=tuple(rules.for_pool(machine.space, kv) for kv in answer.kvs))

    def _registers(self, caller: Caller) -> bool:
        return self.everybody_registers or caller.credential in _REGISTRARS
