"""The members' client URLs as one caller can use them, at a member whose TLS comes only from the cluster token.

Such a member speaks TLS and plain HTTP at one port, but plain HTTP usually only with its own machine. Programs such as
Patroni replace their configured address by these URLs, so a URL must not change the caller's protocol.
"""

from urllib.parse import urlsplit

from msgspec.structs import replace

from balancer.cluster.store.responses import Member, MemberListResponse
from balancer.config.model.tokens import is_loopback
from balancer.transport.api.http_message import Client


def for_client(answer: MemberListResponse, client: Client) -> MemberListResponse:
    def urls_of(member: Member) -> tuple[str, ...]:
        usable = (_usable(url, client, is_own=answer.header.member_id == member.ID) for url in member.clientURLs)
        return tuple(filter(None, usable))

    return replace(answer, members=tuple(replace(member, clientURLs=urls_of(member)) for member in answer.members))


def _usable(url: str, client: Client, *, is_own: bool) -> str:
    """Return "" if the client cannot reach this member."""
    parts = urlsplit(url)
    if client.has_tls:
        return f"https://{parts.netloc}"
    if parts.scheme == "http":
        return url
    if is_own:
        return f"http://{client.called}"
    return f"http://{parts.netloc}" if is_loopback(parts.hostname or "") else ""
