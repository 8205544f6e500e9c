"""One callback for many hosts (`callback_url`). It passes the provider's answer on to the host where the login began.

That host checks its browser cookie and redeems the code, so the hosts need no common domain.

Invariant: a code goes only to a host that the file names, with the scheme and port of the callback. A seal alone would
not do, because clients choose their Host: whoever gets the code of another user can log in as that user.
"""

import re
from collections.abc import Collection, Mapping
from typing import Final
from urllib.parse import urlencode, urlsplit

from balancer.config.model import Oidc
from balancer.config.model.tokens import covers_host
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.logins.seals import Seal
from balancer.proxy.logins import pages

_is_plain: Final = re.compile(r"[a-z0-9_.-]+").fullmatch  # a browser might end the host at another character


class Relay:
    def __init__(self, login: Oidc, hosts: Collection[str], seal: Seal) -> None:
        callback = urlsplit(login.callback_url or "")
        self._login = login
        self._scheme = callback.scheme.encode()
        self._port = callback.netloc.partition(":")[2].encode()
        self._seal = seal
        self._hosts = {login.callback_host, *hosts} - {"*"}
        if login.cookie_domain:  # these hosts get the session anyway
            self._hosts |= {login.cookie_domain, f"*.{login.cookie_domain}"}

    def obstacle(self, view: ClientView) -> str:
        """Return why a login cannot return to this site, or ""."""
        host = view.host.decode("latin-1")
        if not self._is_named(host):
            return "`callback_url` leads back only to the hosts in `match.hosts`, and this is none of them"
        origin = pages.own_url(view, "").lower()
        if origin != self._origin(host):
            return f"`callback_url` leads back to {self._origin(host)}, but this is {origin}"
        return ""

    def addressed(self, state: bytes, view: ClientView) -> bytes:
        """Append the host to a sealed `state`, unless the callback is there."""
        host = view.host.decode("latin-1")
        return state if host == self._login.callback_host else b"%b.%b" % (state, self._seal.close(host))

    def next_url(self, answer: Mapping[str, str]) -> str:
        """Return "" if the answer is not for another host of this login."""
        state, _, address = answer.get("state", "").partition(".")
        host = self._seal.open(address.encode(), str)
        if host is None or not self._is_named(host):
            return ""
        return f"{self._origin(host)}{self._login.callback_path}?{urlencode({**answer, 'state': state})}"

    def _is_named(self, host: str) -> bool:
        return _is_plain(host) is not None and any(covers_host(pattern, host) for pattern in self._hosts)

    def _origin(self, host: str) -> str:
        return pages.own_url(ClientView("", self._scheme, host.encode(), self._port), "")
