"""The keys of the secrets. All values are encrypted with the cluster token.

    /balancer/shared/history/_secrets  signed, as for each shared configuration
    /balancer/shared/push              the changes of the running push
    /balancer/secrets/NAME             a current secret; earlier versions are not kept

Invariant: the secrets are used only if the digest of all of them comes from a signed history or a signed order.
"""

from contextlib import suppress
from typing import Final

import msgspec

from balancer.admin.shared_config import Version
from balancer.client.coordination import Coordination
from balancer.client.kv import Operation, delete, missing, modified_at, put
from balancer.cluster.store.responses import KeyValue
from balancer.config.reading.shared_parts import SECRETS
from balancer.credentials.cluster_token import ClusterToken, Purpose, SealError
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.saved.saved_shared import History
from balancer.fleet.shared_config.secret_text import Secret, secrets_in, text_of
from balancer.fleet.shared_config.stored_versions import HISTORIES, PUSH, StoredVersions, digest_of
from balancer.fleet.token_watch import TokenWatch

PREFIX: Final = "/balancer/secrets/"

type _Changes = dict[str, Secret | None]


class StoredSecrets(StoredVersions):
    """`current` is the text that this balancer has last verified. A push has only the changes since then."""

    def __init__(self, client: Coordination, token: ClusterToken, current: str) -> None:
        super().__init__(client)
        self._token = token
        self._current = current

    async def text(self, name: str, version: Version, revision: int = 0) -> str:
        secrets = {}
        for stored in (await self._client.get_prefix(PREFIX, revision=revision)).kvs:
            with suppress(SealError):  # the digest shows whether it is needed
                secret = self._token.unseal(Purpose.SECRETS, _key_of(stored), stored.value).value
                secrets[_key_of(stored).removeprefix(PREFIX)] = msgspec.json.decode(secret, type=Secret)
        text = text_of(secrets)
        if digest_of(text) != version.digest:
            raise UnreadableJsonError("a secret was deleted or changed, or is encrypted with another cluster token")
        return text

    def _value_of_push(self, text: str) -> bytes:
        return self._token.seal(Purpose.SECRETS, PUSH, msgspec.json.encode(self._changes_to(text)))

    def _text_in_push(self, value: bytes, digest: str) -> str:
        try:
            changes = msgspec.json.decode(self._token.unseal(Purpose.SECRETS, PUSH, value).value, type=_Changes)
        except SealError as error:
            raise UnreadableJsonError(f"the push cannot be read, because {error}") from None
        changed = secrets_in(self._current) | changes
        text = text_of({name: secret for name, secret in changed.items() if secret is not None})
        if digest_of(text) != digest:
            raise UnreadableJsonError("it does not have the current secrets; see `balancer status` there")
        return text

    async def _writes_of(self, name: str, history: History, text: str, previous: KeyValue | None) -> list[Operation]:
        await self._repair(previous)
        return [self._write(name, secret) for name, secret in self._changes_to(text).items()]

    async def _repair(self, history: KeyValue | None) -> None:
        """Make the keys equal to `current`. If the key `history` has changed, this ends, and the commit fails."""
        key = HISTORIES + SECRETS
        unchanged = missing(key) if history is None else modified_at(key, history.mod_revision)
        stored = {_key_of(each): each for each in (await self._client.get_prefix(PREFIX)).kvs}
        writes: list[Operation] = []
        for name, secret in secrets_in(self._current).items():
            if not self._has(stored.pop(PREFIX + name, None), secret):
                writes.append(self._write(name, secret))
        writes += (delete(each.key) for each in stored.values())
        for write in writes:  # together, they may be too large for one request
            if not (await self._client.txn([unchanged], then=[write])).succeeded:
                return

    def _has(self, stored: KeyValue | None, secret: Secret) -> bool:
        if stored is None:
            return False
        try:
            found = self._token.unseal(Purpose.SECRETS, _key_of(stored), stored.value)
        except SealError:
            return False
        return found.value == msgspec.json.encode(secret)

    def _changes_to(self, text: str) -> _Changes:
        before, after = secrets_in(self._current), secrets_in(text)
        return {name: after.get(name) for name in before | after if before.get(name) != after.get(name)}

    def _write(self, name: str, secret: Secret | None) -> Operation:
        key = PREFIX + name
        if secret is None:
            return delete(key)
        return put(key, self._token.seal(Purpose.SECRETS, key, msgspec.json.encode(secret)))


async def seal_again(client: Coordination, watch: TokenWatch) -> int:
    """Encrypt with the first token what has the second one, and return the number of such secrets."""
    token, found = watch.current, 0
    if token is None or len(token.tokens) == 1:
        return 0
    for stored in (await client.get_prefix(PREFIX)).kvs:
        key = _key_of(stored)
        with suppress(SealError):  # the readers report this
            secret = token.unseal(Purpose.SECRETS, key, stored.value)
            if secret.is_stale:
                sealed = token.seal(Purpose.SECRETS, key, secret.value)
                await client.txn([modified_at(key, stored.mod_revision)], then=[put(key, sealed)])
                found += 1
    return found


def _key_of(stored: KeyValue) -> str:
    return stored.key.decode(errors="replace")
