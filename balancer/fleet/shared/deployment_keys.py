"""The keys of the finished deployments of the cluster, with one for each pool. The name is percent-encoded.

Invariant: only a value with a valid signature leaves this module. All are verified again when the token changes.
"""

import asyncio
from collections.abc import Callable
from urllib.parse import quote, unquote

from balancer.admin.changes import OutOfReachError
from balancer.admin.tokens import Tokens
from balancer.client.errors import RefusedError
from balancer.cluster.store.errors import CoordinationError
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions.stored_deployment import StoredDeployment
from balancer.fleet.key_space import ANSWER_WITHIN, KeySpace, Stored, cause_of
from balancer.fleet.keys import DEPLOYMENTS, Put
from balancer.fleet.protection import Keyring
from balancer.fleet.shared.history_keys import history_put


def key_of(pool: str) -> str:
    return DEPLOYMENTS.at(quote(pool, safe=""))


class DeploymentKeys:
    """`changed` is set whenever the keys may have changed."""

    def __init__(self, keys: KeySpace) -> None:
        self.changed = asyncio.Event()
        self._keys = keys
        # An empty key is the beginning of a first write.
        self.mirror = keys.mirror(
            DEPLOYMENTS, "stored deployments", lambda kv: kv if kv.value else None, lambda _: self.changed.set()
        )

    @property
    def is_read(self) -> bool:
        return self.mirror.is_read

    def verified(self, tokens: Tokens) -> tuple[dict[str, StoredDeployment], dict[str, str]]:
        """Return the valid deployments, and the reason against each other key, by pool. O(keys)."""
        valid, invalid = {}, {}
        for name, kv in self.mirror.values.items():
            try:
                valid[unquote(name)] = DEPLOYMENTS.decode(kv, Keyring(tokens))
            except UnreadableJsonError as error:
                invalid[unquote(name)] = str(error)
        return valid, invalid

    async def require_majority(self) -> None:
        """Raises OutOfReachError."""
        try:
            async with asyncio.timeout(ANSWER_WITHIN):
                await self._keys.link.read_promptly(self._keys.link.client.get(DEPLOYMENTS.prefix))
        except RefusedError:
            return  # a narrow role does not stop a deployment
        except (TimeoutError, CoordinationError) as error:
            raise OutOfReachError(f"the cluster does not answer, so nothing was changed ({cause_of(error)})") from None

    async def update(
        self,
        pool: str,
        tokens: Tokens,
        edit: Callable[[StoredDeployment | None], StoredDeployment | None],
        *,
        moved_from: str = "",
    ) -> StoredDeployment | None:
        """Store and return what `edit` makes of the present value, or of None. Raises OutOfReachError.

        `moved_from` is a former name of the pool. Its value is then the present one, and its key is deleted.
        """
        paths = [key_of(name) for name in (moved_from, pool) if name]
        after: StoredDeployment | None = None

        def puts(found: Stored) -> list[Put]:
            nonlocal after
            # An invalid value is overwritten, which is the remedy for a rotated token.
            before = DEPLOYMENTS.value_in(found[paths[0]] or found[paths[-1]], Keyring(tokens))
            after = edit(before)
            if after is None or after == before:
                return []
            also = [DEPLOYMENTS.put(quote(moved_from, safe=""), None)] if moved_from else []
            if before is None or before.id != after.id:
                also.append(history_put(after.author, after.record.in_words()))
            return [DEPLOYMENTS.put(quote(pool, safe=""), after), *also]

        try:
            async with asyncio.timeout(ANSWER_WITHIN):
                await self._keys.update(paths, puts)
        except (TimeoutError, CoordinationError) as error:
            raise OutOfReachError(f"{key_of(pool)}: {cause_of(error)}") from None
        return after
