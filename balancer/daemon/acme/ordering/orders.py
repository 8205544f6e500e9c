"""Orders a certificate from an authority (RFC 8555), with certbot's library `acme`.

Invariant: each order ends with `Issued` or `Failed`, even if the authority sends invalid answers. `Failed` contains a
reason that operators can understand, and the pause that the authority demands.
"""

import os
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, cast

import requests
from acme import challenges, errors, messages
from acme.client import ClientNetwork, ClientV2
from acme.crypto_util import make_csr
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import AuthorityKeyIdentifier, ExtensionNotFound, load_pem_x509_certificate
from josepy.b64 import b64decode, b64encode
from josepy.errors import Error as JoseError
from josepy.json_util import field as json_field
from josepy.jwa import ES256
from josepy.jwk import JWK, JWKEC
from requests.adapters import HTTPAdapter

from balancer import __version__
from balancer.daemon.acme.messages import Account, Advice, Authority, Challenge, Failed, Issued, Order, WhenToRenew
from balancer.daemon.acme.ordering import default_cas
from balancer.daemon.acme.ordering.dns_records import Record, RecordError
from balancer.daemon.acme.ordering.keys import new_key, validation_certificate
from balancer.daemon.outgoing_proxy import without_proxy_logins
from balancer.shell_fallback import through_shell
from balancer.transport.tls.memory_file import memory_file

_ANSWER_WITHIN: Final = 30
"""The maximum number of seconds to wait for one answer of the authority."""
_CHECKED_WITHIN: Final = timedelta(minutes=3)
"""The maximum time until the authority has checked a name. The authority may wait up to a minute before the first
check, and may check the name several times.
"""
_ISSUED_WITHIN: Final = timedelta(minutes=3)
_PROGRAM_WITHIN: Final = 600
"""The maximum number of seconds for one run of `dns_program`. The program ends when all name servers have the record,
which can take minutes.
"""
_REASON_MAX: Final = 600
"""The maximum length of a reason in characters. Texts of an authority can be long, and an operator reads only the first
sentences.
"""
_ASK_AGAIN: Final = timedelta(hours=6)
"""If a request for the renewal time fails, the balancer asks again after this time (RFC 9773 section 4.3.3)."""
_NONCES: Final = 10
"""If the authority refuses the nonce of a request, the request is sent again with another nonce, up to this many times.
The authority may have several servers that do not know each other's nonces.
"""
_TLS_ALPN: Final = "tls-alpn-01"

type Publish = Callable[[Challenge], None]


class _OrderError(Exception):
    """The order cannot be carried out. The message is the reason."""


def order(wanted: Order, publish: Publish) -> Issued | Failed:
    """Order a certificate. `publish` is called with the challenge, and returns when all our listeners can answer it."""
    with _connection(wanted.authority) as connection:
        key = _account_key(wanted.account)
        connection.net.key = key
        connection.account = wanted.account
        try:
            return _order(connection, wanted, key, publish)
        except _FAILURES as error:
            return Failed(
                _reason(error), connection.wait, connection.account, without_proxy_logins(connection.left, os.environ)
            )


def when_to_renew(question: WhenToRenew) -> Advice | Failed:
    """Ask the authority when it wants a certificate to be renewed (RFC 9773)."""
    with _connection(question.authority) as connection:
        try:
            renew_at, again = connection.client().renewal_time(question.certificate.encode())
        except _FAILURES as error:
            return Failed(_reason(error), _ASK_AGAIN.total_seconds())
        return Advice(0.0 if renew_at is None else renew_at.timestamp(), again.timestamp())


class _Renewal(messages.NewOrder):
    """An order with a field that identifies the certificate to replace (RFC 9773 section 5). Let's Encrypt does not
    count such orders for its rate limits. The library does not know this field.
    """

    replaces: str = json_field("replaces", omitempty=True)


class _Network(ClientNetwork):
    """Sends a request again if the authority does not accept its nonce, as RFC 8555 section 6.5 requires. The library
    itself retries only once.

    `replaces` identifies the certificate that new orders replace, or is "" if they replace none.
    """

    replaces = ""

    def post(self, url: str, obj: Any, *args: Any, **kwargs: Any) -> requests.Response:
        if isinstance(obj, messages.NewOrder) and self.replaces:
            renewal = _Renewal(identifiers=obj.identifiers, profile=obj.profile, replaces=self.replaces)
            try:
                return self._post_again(url, renewal, *args, **kwargs)
            except messages.Error as error:
                if error.code in ("rateLimited", "accountDoesNotExist"):
                    raise
                # The certificate may belong to another account or authority, or another order has replaced it.
        return self._post_again(url, obj, *args, **kwargs)

    def _post_again(self, *args: Any, **kwargs: Any) -> requests.Response:
        for _ in range(_NONCES):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)


class _PartialChains(HTTPAdapter):
    """Trusts each certificate in the file of authorities, even if it is no root. `requests` loads the file."""

    def __init__(self) -> None:
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
        super().__init__()

    def build_connection_pool_key_attributes(self, *args: Any, **kwargs: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*args, **kwargs)
        return host, {**pool, "ssl_context": self._context}


class _Connection:
    """The connection to an authority. `wait` is the pause in seconds that the authority demanded in its last answer.
    `left` is why a DNS record of the order was not removed.
    """

    def __init__(self, authority: Authority, trusted: str | None) -> None:
        self._url = authority.url
        self.wait = 0.0
        self.left = ""
        self.account: Account | None = None
        self.net = _Network(
            alg=ES256,
            # The library declares a bool here. But it passes the value on to `requests`, which also accepts a file
            # path.
            verify_ssl=cast("bool", trusted or True),
            user_agent=f"balancer/{__version__}",
            timeout=_ANSWER_WITHIN,
        )
        if authority.trusted:
            self.net.session.mount("https://", _PartialChains())
        self.net.session.hooks["response"].append(self._note_retry_after)

    def client(self) -> ClientV2:
        """Return a client for the authority. This reads the authority's directory."""
        return ClientV2(ClientV2.get_directory(self._url, self.net), self.net)

    def _note_retry_after(self, response: requests.Response, *_: Any, **__: Any) -> None:
        """Set `wait` from the header field Retry-After of an error response. The library does not report this field."""
        self.wait = 0.0
        if not response.ok and "Retry-After" in response.headers:
            self.wait = max(0.0, (ClientV2.retry_after(response, 0) - datetime.now()).total_seconds())


@contextmanager
def _connection(authority: Authority) -> Iterator[_Connection]:
    with memory_file(authority.trusted.encode()) if authority.trusted else default_cas.bundle() as path:
        yield _Connection(authority, path)


def _order(connection: _Connection, wanted: Order, key: JWK, publish: Publish) -> Issued:
    client = connection.client()
    if connection.account is None:
        _register(connection, client, wanted, key)
    else:
        connection.net.account = _resource(connection.account.url)
    if wanted.replaces and "renewalInfo" in client.directory.to_partial_json():
        connection.net.replaces = _identifier(wanted.replaces)
    private = new_key(wanted.key_type)
    csr = make_csr(private.encode(), [wanted.host])
    try:
        placed = client.new_order(csr)
    except messages.Error as error:
        if error.code != "accountDoesNotExist" or wanted.account is None:
            raise
        # The authority has lost the account, as test servers do when they are restarted.
        _register(connection, client, wanted, key)
        placed = client.new_order(csr)
    with ExitStack() as afterwards:
        for authorization in placed.authorizations:
            if authorization.body.status != messages.STATUS_VALID:
                create = partial(_create_record, connection, wanted, afterwards)
                _meet(client, authorization.body, wanted, publish, create)
        placed = client.poll_authorizations(placed, datetime.now() + _CHECKED_WITHIN)
    placed = client.finalize_order(placed, datetime.now() + _ISSUED_WITHIN)
    assert connection.account is not None
    return Issued(placed.fullchain_pem, private, connection.account, connection.left)


def _identifier(certificate: str) -> str:
    """Return the identifier of a certificate (RFC 9773 section 4.1). Return "" if the issuer's key ID is missing."""
    found = load_pem_x509_certificate(certificate.encode("ascii"))
    try:
        issuer = found.extensions.get_extension_for_class(AuthorityKeyIdentifier).value.key_identifier
    except ExtensionNotFound:
        return ""
    serial = found.serial_number  # DER encodes the serial number with a sign bit
    return f"{b64encode(issuer or b'').decode()}.{b64encode(serial.to_bytes(serial.bit_length() // 8 + 1)).decode()}"


def _account_key(account: Account | None) -> JWK:
    if account is not None:
        return JWK.json_loads(account.key)
    return JWKEC(key=ec.generate_private_key(ec.SECP256R1()))


def _resource(url: str) -> messages.RegistrationResource:
    return messages.RegistrationResource(body=messages.Registration(), uri=url)


def _register(connection: _Connection, client: ClientV2, wanted: Order, key: JWK) -> None:
    """Create an account with the key `key`. If the authority already has an account with this key, use that account."""
    connection.net.account = None
    binding = None
    if wanted.external_account is not None:
        identifier, secret = wanted.external_account
        try:
            binding = messages.ExternalAccountBinding.from_data(key.public_key(), identifier, secret, client.directory)
        except ValueError, JoseError:
            raise _OrderError("the key_file of external_account has no key in base64") from None
    elif client.external_account_required():
        raise _OrderError("the authority gives certificates only to its customers; set external_account")
    new = messages.NewRegistration.from_data(
        email=wanted.email, terms_of_service_agreed=True, external_account_binding=binding
    )
    try:
        url = client.new_account(new).uri
    except errors.ConflictError as known:
        url = known.location
    connection.account = Account(key.json_dumps(), url)
    connection.net.account = _resource(url)


def _meet(
    client: ClientV2,
    authorization: messages.Authorization,
    wanted: Order,
    publish: Publish,
    create_record: Callable[[str, str], None],
) -> None:
    """Prepare the answer to one challenge, whose kind is given in `wanted`. Then ask the authority to check it."""
    key = client.net.key
    assert key is not None
    host = authorization.identifier.value
    for offered in authorization.challenges:
        challenge = offered.chall
        if wanted.challenge == "http" and isinstance(challenge, challenges.HTTP01):
            publish(Challenge("http", challenge.encode("token"), challenge.validation(key)))
        elif wanted.challenge == "dns" and isinstance(challenge, challenges.DNS01):
            create_record(f"{challenge.validation_domain_name(host)}.", challenge.validation(key))
        elif wanted.challenge == "tls" and challenge.to_partial_json().get("type") == _TLS_ALPN:
            # The library does not support this challenge. But the token and the answer have the same form as for
            # HTTP-01.
            challenge = challenges.HTTP01(token=b64decode(challenge.to_partial_json()["token"]))
            certificate = validation_certificate(host, challenge.key_authorization(key))
            publish(Challenge("tls", host, certificate))
        else:
            continue
        client.answer_challenge(offered, challenge.response(key))
        return
    raise _OrderError(f"the authority does not offer the challenge {wanted.challenge} for {host}")


def _create_record(connection: _Connection, wanted: Order, afterwards: ExitStack, name: str, value: str) -> None:
    """Create a DNS record. `afterwards` removes it, even if this fails."""
    if wanted.dns is None:
        afterwards.callback(partial(_run, wanted.dns_program, "cleanup", name, value, needed=False))
        _run(wanted.dns_program, "present", name, value)
        return
    record = Record(wanted.dns, name, value)
    afterwards.callback(_remove_record, connection, record)
    record.create()


def _remove_record(connection: _Connection, record: Record) -> None:
    try:
        record.remove()
    except RecordError as error:
        connection.left = _reason(error)


def _run(program: str | None, action: str, record: str, value: str, *, needed: bool = True) -> None:
    """Run `dns_program`. If `needed` is true, a failure of the program ends the order."""
    assert program is not None
    words = [program, action, record, value]
    run = partial(
        subprocess.run,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        timeout=_PROGRAM_WITHIN,
    )
    try:
        try:
            done = run(words)
        except OSError as error:
            done = run(through_shell(words, error))
    except (OSError, subprocess.TimeoutExpired) as error:
        if needed:
            raise _OrderError(f"{program} failed: {getattr(error, 'strerror', None) or error}") from None
        return
    if needed and done.returncode:
        last = (done.stderr or done.stdout).strip().rpartition("\n")[2]
        raise _OrderError(f"{program} ended with exit code {done.returncode}{f': {last}' if last else ''}")


# ---- reasons

_FAILURES: Final = (
    *(errors.Error, requests.RequestException, JoseError, _OrderError, RecordError),
    *(AttributeError, KeyError, TypeError, ValueError, ExtensionNotFound),
)
"""The library raises these exceptions if the authority cannot be reached, refuses an order, or sends an invalid
answer.
"""


def _reason(error: Exception) -> str:
    text = without_proxy_logins("; ".join(_reasons(error)), os.environ)
    printable = "".join(char if char.isprintable() else " " for char in text)
    return printable if len(printable) <= _REASON_MAX else f"{printable[:_REASON_MAX]}..."


def _reasons(error: Exception) -> Iterator[str]:
    if isinstance(error, errors.ValidationError):
        for authorization in error.failed_authzrs:
            for challenge in authorization.body.challenges:
                if challenge.error is not None:
                    yield f"the authority could not check the name: {_problem(challenge.error)}"
    elif isinstance(error, errors.IssuanceError):
        yield f"the authority did not issue the certificate: {_problem(error.error)}"
    elif isinstance(error, messages.Error):
        yield f"the authority refused: {_problem(error)}"
    elif isinstance(error, errors.TimeoutError):
        yield "the authority did not finish the order in time"
    elif isinstance(error, requests.exceptions.ProxyError):
        yield f"the authority cannot be reached through the outgoing proxy: {_cause(error)}"
    elif isinstance(error, requests.RequestException):
        yield f"the authority cannot be reached: {_cause(error)}"
    elif isinstance(error, _OrderError | RecordError):
        yield str(error)
    else:
        yield f"the authority sent an unusable answer: {type(error).__name__} {error}"


def _problem(error: messages.Error) -> str:
    return f"{error.detail or error.title or 'no reason given'} ({error.code or error.typ})"


def _cause(error: BaseException) -> str:
    """Return the original exception, which `requests` wraps in several other exceptions."""
    inner = next((each for each in (*error.args, error.__cause__) if isinstance(each, BaseException)), None)
    inner = inner or getattr(error, "reason", None)
    if isinstance(inner, BaseException) and inner is not error:
        return _cause(inner)
    return getattr(error, "strerror", None) or str(error)
