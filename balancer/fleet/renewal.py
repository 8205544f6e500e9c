"""Gives each lasting value of the table the signature or the encryption that a write would give it now.

Invariant: a value is written again only if it is valid, and only if nobody has changed it since it was read. The only
text that is ever decrypted is a current one, and only for a running balancer without the cluster token.
"""

import hashlib
from contextlib import suppress
from typing import Any

import msgspec

from balancer.cluster.store.responses import KeyValue
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet import keys
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import PLAIN, PUSH, TEXTS, VERSIONS, Key
from balancer.fleet.protection import Keyring


class Renewal:
    def __init__(self, space: KeySpace) -> None:
        self._keys = space
        self._checked: set[tuple[object, ...]] = set()  # all texts together can be too large to read often

    async def renew(self) -> int:
        """Return the number of values that had another token. Raises CoordinationError."""
        ring, client, found = await self._keys.keyring(), self._keys.link.client, 0
        lasting = [key for key in keys.TABLE if key.protection is not PLAIN and not key.lease]
        for key in lasting:
            if key is TEXTS:  # even with one token, a text may be plain
                found += await self._renew_texts(ring)
            elif not ring.signers.others:
                continue
            elif key is VERSIONS and (await client.get_prefix(PUSH.prefix, keys_only=True)).kvs:
                found += 1  # the push would fail, and may still commit with the former token
            else:
                found += sum([await self._renew(key, kv, ring) for kv in (await client.get_prefix(key.prefix)).kvs])
        return found

    async def _renew(self, key: Key[Any], stored: KeyValue, ring: Keyring) -> bool:
        with suppress(UnreadableJsonError):  # the readers of the key report this
            if value := key.protection.renewed(stored, ring):
                renewed = key.put(key.name_of(stored), msgspec.Raw(value))
                await self._keys.write(renewed, unchanged={renewed.path: stored}, ring=ring)
                return True
        return False

    async def _renew_texts(self, ring: Keyring) -> int:
        """Only the texts of a history that this balancer has verified are changed."""
        if ring.token is None:
            return 0
        client, checked, found = self._keys.link.client, set[tuple[object, ...]](), 0
        needed: set[str] = set()
        for kv in (await client.get_prefix(VERSIONS.prefix)).kvs:
            if versions := VERSIONS.value_in(kv, ring):
                kept = versions.history[-1:] if ring.plain else versions.history
                needed |= {f"{VERSIONS.name_of(kv)}/{each.digest}" for each in kept}
        for kv in (await client.get_prefix(TEXTS.prefix, keys_only=True)).kvs:
            state = kv.key, kv.mod_revision, ring.signers.full
            if TEXTS.name_of(kv) not in needed:
                continue
            if state in self._checked or not await self._renew_text(TEXTS.name_of(kv), ring):
                checked.add(state)
            else:
                found += 1
        self._checked = checked
        return found

    async def _renew_text(self, name: str, ring: Keyring) -> bool:
        stored = await self._keys.read(TEXTS, name)
        if stored is None or not name.endswith(hashlib.sha256(TEXTS.decode(stored, ring)).hexdigest()):
            return False
        return await self._renew(TEXTS, stored, ring)
