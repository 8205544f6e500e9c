"""The admin token of members that run without a balancer."""

from collections.abc import Callable
from pathlib import Path

from balancer.client.http import Server
from balancer.cluster.api.admin_token import AdminToken, digest_of
from balancer.cluster.api.service import CoordinationService

ADMIN_TOKEN = "the-admin-token-of-tests"
ADMIN_DIGEST = digest_of(ADMIN_TOKEN)


def known_admin_token() -> AdminToken:
    token = AdminToken()
    token.digest = ADMIN_DIGEST
    return token


def as_operator(folder: Path) -> list[str]:
    """The options of `balancer cluster` that show the token."""
    (folder / "admin.token").write_text(ADMIN_TOKEN)
    return ["--user", "root", "--password-file", str(folder / "admin.token")]


async def find_admin_token(server: Server, timeout: float) -> str:
    return ADMIN_TOKEN


class NoTokenNeeded(AdminToken):
    """For tests that send the same requests to an etcd, where everybody is an administrator until users are enabled."""

    def __init__(self, service: Callable[[], CoordinationService | None]) -> None:
        super().__init__()
        self._service = service

    def matches(self, given: str) -> bool:
        service = self._service()
        is_password = bool(given) and "." not in given  # of a log-in, which an etcd refuses
        return service is not None and not service.users.enabled and not is_password
