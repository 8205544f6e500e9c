"""The tokens of the admin API, as their files have them now, or as the cluster token gives them.

Commands read the same files. If only a reload read them again, `balancer reload` itself would be refused.

Invariant: a file that is missing or unusable keeps its last token, so it never opens the API.
"""

from ipaddress import ip_address

from balancer.admin.problems.kinds import FILE_NEEDS_CARE, Problem
from balancer.admin.tokens import Tokens
from balancer.config.model import Admin
from balancer.daemon.admin.generated_token import GeneratedToken
from balancer.daemon.loading.file_states import look_at
from balancer.daemon.part import Part
from balancer.daemon.secret_files import read_named
from balancer.disk.file_watch import FileWatch
from balancer.disk.text_encoding import EncodingError, decoded
from balancer.fleet.token_watch import TokenWatch
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()


class TokenFiles(Part):
    def __init__(
        self, admin: Admin, first: Tokens, generated: GeneratedToken | None = None, cluster: TokenWatch | None = None
    ) -> None:
        self._cluster = cluster or TokenWatch()
        self._admin = admin
        self._paths = [path for path in (admin.token_file, admin.read_token_file) if path]
        self._tokens = first
        self._generated = generated
        self._watch = FileWatch()
        self._problems: list[Problem] = []

    def problems(self) -> list[Problem]:
        return self._problems

    @property
    def last_read(self) -> Tokens:
        return self._tokens

    async def current(self) -> Tokens:
        written = await self._written()
        if self._generated is None:
            return written
        await self._generated.replace_if_deleted()
        derived = self._cluster.admin_tokens
        if self._cluster.path is not None and _guards_reading(self._admin):
            full, *others = derived or (self._generated.value,)
            return Tokens(full, written.read, others=tuple(others))
        return Tokens(generated=self._generated.value, others=derived)

    async def signers(self) -> Tokens:
        """Return the keys that sign the values and orders in the cluster."""
        return self._cluster.signers((await self._written()).full)

    async def _written(self) -> Tokens:
        if self._paths and self._watch.take_change(await look_at(self._paths), at_once=True):
            self._problems = []
            full = self._usable_token(self._admin.token_file) or self._tokens.full
            read = self._usable_token(self._admin.read_token_file) or self._tokens.read
            if full == read:
                self._report("admin.read_token_file has the token of token_file; the last tokens stay valid")
            else:
                self._tokens = Tokens(full, read)
        return self._tokens

    def _usable_token(self, path: str | None) -> str | None:
        try:
            token = token_in(path)
        except (OSError, EncodingError) as error:
            self._report(f"{path}: {error}; its last token stays valid")
            return None
        if path and not token:
            self._report(f"{path} is empty; its last token stays valid")
        return token

    def _report(self, problem: str) -> None:
        self._problems.append(FILE_NEEDS_CARE.problem(problem))
        log.warning(events.FILES_NOT_REPLACED, problem=problem)


def _guards_reading(admin: Admin) -> bool:
    is_public = any(not bind.path and not ip_address(bind.host).is_loopback for bind in admin.binds)
    return is_public or admin.read_token_file is not None


def token_in(path: str | None) -> str | None:
    return decoded(read_named(path)).strip() if path else None
