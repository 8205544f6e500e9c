"""The keys of the secrets. They have versions like a shared configuration, but only the current secrets are kept.

Invariant: the secrets are used only if the digest of all of them comes from a signed history or a signed order.
"""

from collections.abc import Mapping, Sequence

from balancer.admin.shared_config import Version
from balancer.cluster.store.responses import KeyValue
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import SECRETS, SECRETS_PUSH, VERSIONS, Put
from balancer.fleet.protection import Keyring
from balancer.fleet.shared_config.secret_text import Secret, secrets_in, text_of
from balancer.fleet.shared_config.stored_versions import StoredVersions, digest_of
from balancer.fleet.values import History

type _Secrets = dict[str, Secret | None]


class StoredSecrets(StoredVersions):
    """`current` is the text that this balancer has last verified. A push has only the changes since then."""

    _push = SECRETS_PUSH

    def __init__(self, keys: KeySpace, ring: Keyring, current: str) -> None:
        super().__init__(keys, ring)
        self._current = current

    async def text(self, name: str, version: Version, revision: int = 0) -> str:
        fault = "a secret was deleted or changed, or is encrypted with another cluster token"
        return _checked(await self._stored(revision), version.digest, fault)

    async def _stored(self, revision: int = 0) -> _Secrets:
        """None stands for an unreadable secret. The digest shows whether it is needed."""
        answer = await self.client.get_prefix(SECRETS.prefix, revision=revision)
        return {SECRETS.name_of(kv): SECRETS.value_in(kv, self._ring) for kv in answer.kvs}

    def _value_of_push(self, text: str) -> _Secrets:
        return _changes(secrets_in(self._current), secrets_in(text))

    def _text_in_push(self, stored: KeyValue, digest: str) -> str:
        try:
            changed = secrets_in(self._current) | SECRETS_PUSH.decode(stored, self._ring)
        except UnreadableJsonError as error:
            raise UnreadableJsonError(f"the push cannot be read, because {error}") from None
        return _checked(changed, digest, "it does not have the current secrets; see `balancer status` there")

    async def _writes_of(self, name: str, history: History, text: str, previous: KeyValue | None) -> Sequence[Put]:
        """First make the keys equal to `current`. If `previous` has changed, this ends, and the commit fails."""
        # Together, the repairs may be too large for one request.
        for repair in _changes(await self._stored(), secrets_in(self._current)).items():
            if not await self._keys.write(
                SECRETS.put(*repair), unchanged={VERSIONS.at(name): previous}, ring=self._ring
            ):
                break
        return [SECRETS.put(*change) for change in self._value_of_push(text).items()]


def _changes(before: Mapping[str, Secret | None], after: Mapping[str, Secret]) -> _Secrets:
    return {
        name: after.get(name) for name in {**before, **after} if name not in after or before.get(name) != after[name]
    }


def _checked(secrets: _Secrets, digest: str, fault: str) -> str:
    text = text_of({name: secret for name, secret in secrets.items() if secret is not None})
    if digest_of(text) != digest:
        raise UnreadableJsonError(fault)
    return text
