"""Creates and removes the DNS record of a challenge: with dnspython for RFC 2136, and otherwise with dns-lexicon.

Invariants:
- Each call of a provider ends within CALL_WITHIN. A signal ensures this, so the calls must run in the main thread.
- No secret leaves this module. What the libraries log or raise becomes the text of a `RecordError`, without secrets.
"""

import logging
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import quote, quote_plus

import dns.exception
import dns.name
import dns.query
import dns.rcode
import dns.resolver
import dns.tsig
import dns.update

from balancer.config.model.dns_providers import KEY_ALGORITHMS, PROVIDERS
from balancer.config.schema.addresses import name_server, server_with_port
from balancer.daemon.acme.messages import DnsAccess
from balancer.daemon.acme.ordering import default_cas, dns_lookups

CALL_WITHIN: Final = 60.0
"""The maximum number of seconds to create or remove a record. dns-lexicon itself would wait for ever."""
_ALARM_EVERY: Final = 1.0  # Python drops an exception that is raised in a finalizer, so one alarm is not enough
_ANSWER_MAX: Final = 300  # characters of a provider's answer in a reason


class RecordError(Exception):
    """The message is the reason."""


class _Overdue(BaseException):
    """It is no Exception, so that the libraries neither catch it nor try again."""


class _Errors(logging.Handler):
    """Collects the errors that libraries log. For Route 53, dns-lexicon reports a refused change only this way."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        text = record.getMessage()
        cause = record.exc_info[1] if record.exc_info else None
        self.texts.append(text if cause is None or str(cause) in text else f"{text}: {cause}")


class Record:
    """The TXT record for one challenge. The constructor and all methods raise RecordError."""

    def __init__(self, access: DnsAccess, record: str, value: str) -> None:
        self._access = access
        self._value = value
        self._may_exist = False
        try:
            self._resolver = dns_lookups.resolver_at(access.resolvers)
            self._name, self._zone = dns_lookups.place_of(record, self._resolver)
            self._servers = list(map(name_server, access.name_servers))
            self._servers = self._servers or dns_lookups.servers_of(self._zone, self._resolver)
        except dns.exception.DNSException as error:
            raise RecordError(f"the zone of {record} was not found (see `resolvers`): {error}") from None

    def create(self) -> None:
        """Create the record, and wait until the authority can see it. Call `remove` even if this fails."""
        self._change(create=True)
        self._may_exist = True
        if lagging := dns_lookups.wait_for(self._name, self._value, self._servers):
            raise RecordError(
                f"{self._access.provider} has accepted the record {self._name}, but the name server {lagging[0][0]} "
                f"does not have it after {dns_lookups.VISIBLE_WITHIN:g} s"
            )
        time.sleep(self._access.delay)

    def remove(self) -> None:
        try:
            self._change(create=False)
        except RecordError:
            # After a refused creation, the same refusal is no news. The attempt is for answers that were lost.
            if self._may_exist:
                raise

    def _change(self, *, create: bool) -> None:
        change: Callable[[bool], None] = self._update if self._access.provider == "rfc2136" else self._call_api
        failed = f"{self._access.provider} did not {'create' if create else 'remove'} {self._name} in {self._zone}"
        logged = _Errors()
        logging.root.addHandler(logged)  # without a handler, the lines would go to standard error
        try:
            with _time_limit(CALL_WITHIN):
                change(create)
        except _Overdue:
            self._may_exist = True
            raise RecordError(f"{failed}: no answer within {CALL_WITHIN:g} s") from None
        except Exception as error:  # noqa: BLE001 - dns-lexicon raises plain Exception, too
            reason = logged.texts[0] if logged.texts else self._described(error)
            raise RecordError(f"{failed}: {self._without_secrets(reason)}") from None
        finally:
            logging.root.removeHandler(logged)
        if logged.texts:
            raise RecordError(f"{failed}: {self._without_secrets(logged.texts[0])}")

    def _described(self, error: Exception) -> str:
        answer = getattr(getattr(error, "response", None), "text", "")
        text = str(error) if isinstance(error, RecordError) else f"{type(error).__name__}: {error}"
        return f"{text} {self._without_secrets(answer)[:_ANSWER_MAX]}".strip()

    def _without_secrets(self, text: str) -> str:
        names = PROVIDERS[self._access.provider].secrets
        for secret in (value for name, value in self._access.settings.items() if name in names):
            for form in (secret, quote(secret, safe=""), quote_plus(secret), secret.replace("/", "\\/")):
                text = text.replace(form, "(secret)")
        return text

    def _update(self, create: bool) -> None:
        """Send a signed update. dns-lexicon can do so too, but only to port 53, and it ignores a refusal."""
        settings = self._access.settings
        algorithm = settings.get("key_algorithm", KEY_ALGORITHMS[0]).lower().removesuffix(".")
        key = dns.tsig.Key(
            settings["key_name"], settings["key"], dns.tsig.HMAC_MD5 if "md5" in algorithm else algorithm
        )
        update = dns.update.UpdateMessage(self._zone, keyring=key)
        if create:
            update.add(self._name, PROVIDERS["rfc2136"].ttl, "TXT", f'"{self._value}"')
        else:
            update.delete(self._name, "TXT", f'"{self._value}"')
        with socket.create_connection(server_with_port(settings["server"], 53)) as connection:
            connection.setblocking(False)
            answer = dns.query.tcp(update, connection.getpeername()[0], sock=connection)
        if answer.rcode() != dns.rcode.NOERROR:
            raise RecordError(f"the server answered {dns.rcode.to_text(answer.rcode())}; check what the key may change")

    @default_cas.in_environment()
    def _call_api(self, create: bool) -> None:
        from lexicon.client import Client
        from lexicon.config import ConfigResolver

        provider = self._access.provider
        # The authority cannot see a private zone of Route 53 that has the same name.
        settings = {**self._access.settings, **({"private_zone": "false"} if provider == "route53" else {})}
        options: dict[str, Any] = {"provider_name": provider, "ttl": PROVIDERS[provider].ttl, provider: settings}
        # Without `resolve_zone_name`, the library would download the list of public suffixes, and guess the zone.
        options |= {"domain": self._zone.to_text(omit_final_dot=True), "resolve_zone_name": True}
        before, dns.resolver.default_resolver = dns.resolver.default_resolver, self._resolver
        try:
            client = Client(ConfigResolver().with_dict(options))  # type: ignore[no-untyped-call]
        finally:
            dns.resolver.default_resolver = before
        name = self._name.to_text(omit_final_dot=True)
        with client as zone:
            if not create:
                zone.delete_record(None, "TXT", name, self._value)
            elif not zone.create_record("TXT", name, self._value):
                raise RecordError("the provider refused")


@contextmanager
def _time_limit(seconds: float) -> Iterator[None]:
    """Raise _Overdue in the block after `seconds`. A timer that was running goes on afterwards."""

    def expire(*_: object) -> None:
        raise _Overdue

    handler = signal.signal(signal.SIGALRM, expire)
    timer = signal.setitimer(signal.ITIMER_REAL, seconds, _ALARM_EVERY)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, *timer)
        signal.signal(signal.SIGALRM, handler)
