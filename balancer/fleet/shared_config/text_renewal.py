"""Gives the stored texts of shared configurations the encryption that a push would give them now.

Invariant: only the texts of a history that this balancer has verified are changed. The only text that is ever
decrypted is the current one, and only while the admin token signs, for a running balancer without the cluster token.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from balancer.admin.tokens import Tokens
from balancer.client.coordination import Coordination
from balancer.client.kv import modified_at, put
from balancer.config.reading.shared_parts import SECRETS
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.shared_config.stored_versions import TEXTS, StoredVersions, history_in, text_key
from balancer.fleet.token_watch import TokenWatch


class TextRenewal:
    def __init__(self, client: Coordination, token: TokenWatch, signers: Callable[[], Awaitable[Tokens]]) -> None:
        self._client = client
        self._token = token
        self._signers = signers
        self._checked: set[tuple[object, ...]] = set()  # all texts together can be too large to read often

    async def renew(self) -> int:
        """A `Renewal` of `token_rotation`."""
        signers, token = await self._signers(), self._token.current
        if token is None:
            return 0
        is_plain = self._token.is_admin_token(signers.full)
        stored = StoredVersions(self._client, token, is_plain=is_plain)
        revisions = {kv.key: kv.mod_revision for kv in (await self._client.get_prefix(TEXTS, keys_only=True)).kvs}
        checked: set[tuple[object, ...]] = set()
        found = 0
        for key, digest in await _needed_texts(stored, signers, only_current=is_plain):
            state = key, revisions.get(key.encode()), signers.full
            if state in self._checked or not await self._renew_text(stored, key, digest):
                checked.add(state)
            else:
                found += 1
        self._checked = checked
        return found

    async def _renew_text(self, stored: StoredVersions, key: str, digest: str) -> bool:
        before = await self._client.get(key)
        with suppress(UnreadableJsonError):  # the readers report this
            if before is not None and (value := stored.renewed(key, before.value, digest)):
                await self._client.txn([modified_at(key, before.mod_revision)], then=[put(key, value)])
                return True
        return False


async def _needed_texts(stored: StoredVersions, signers: Tokens, *, only_current: bool) -> set[tuple[str, str]]:
    """Return the key and the digest of each text."""
    texts: set[tuple[str, str]] = set()
    for name, signed in (await stored.snapshot()).histories.items():
        with suppress(UnreadableJsonError):  # the readers report this
            if name != SECRETS and (history := history_in(signed, signers)):
                versions = history[-1:] if only_current else history
                texts |= {(text_key(name, each.digest), each.digest) for each in versions}
    return texts
