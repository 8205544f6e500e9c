"""A scripted provider of OpenID Connect. It logs everybody in at once, but checks the client, PKCE and the code."""

import base64
import functools
import hashlib
import json
import secrets
import ssl
import threading
import time
from typing import Any
from urllib.parse import parse_qsl, unquote_plus, urlencode

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from tests.support.daemons.scripted import PATIENCE, Message, Origin, Talk, ok
from tests.support.logins.visitor import query_of

CLIENT = "shop"
SECRET = "client+secret:of/the%shop"  # it needs the encoding of RFC 6749 section 2.3.1
ALICE = {"sub": "alice", "email": "alice@example.com", "email_verified": True, "groups": ["staff"]}


@functools.cache
def private_key(name: str) -> rsa.RSAPrivateKey:
    """The same key for the same name."""
    return rsa.generate_private_key(65537, 2048)


def public_jwk(name: str) -> dict[str, Any]:
    return {**RSAAlgorithm.to_jwk(private_key(name).public_key(), as_dict=True), "kid": name}


def encoded(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def _json(content: object, status: str = "200 OK") -> bytes:
    return ok(json.dumps(content).encode(), "Content-Type: application/json", status=status)


class ProviderScript:
    """The answers, without a server. `user` has the claims of the next login, and `key` names the only key."""

    def __init__(self, issuer: str) -> None:
        self.issuer = self.base = issuer  # `base` begins the URLs of its services
        self.user: dict[str, Any] = dict(ALICE)
        self.userinfo: dict[str, Any] = {}  # further claims
        self.access_claims: dict[str, Any] | None = None  # None makes access tokens opaque
        self.by_scope: dict[str, dict[str, Any]] = {}
        self.metadata: dict[str, Any] = {}
        self.wants_secret_in_body = False
        self.key = "first"
        self.clock = time.time
        self.issued: list[str] = []  # all codes and tokens
        self._logins: dict[str, dict[str, str]] = {}

    def jwt(self, **more: object) -> dict[str, object]:
        """The settings of a balancer that trusts this provider."""
        return {"issuer": self.issuer, "audiences": [CLIENT], **more}

    def oidc(self, **more: object) -> dict[str, object]:
        rule = {} if {"emails", "groups"} & set(more) else {"domains": ["example.com"]}
        return {"issuer": self.issuer, "client_id": CLIENT, "client_secret": SECRET, **rule, **more}

    def token(self, *, key: str = "", header: dict[str, Any] | None = None, **changed: Any) -> str:
        """A new token. A claim with the value None is left out."""
        now, key = int(self.clock()), key or self.key
        usual = {"iss": self.issuer, "aud": CLIENT, "iat": now, "exp": now + 3600, "jti": secrets.token_hex(8)}
        claims = {name: value for name, value in {**usual, **ALICE, **changed}.items() if value is not None}
        return self._issue(jwt.encode(claims, private_key(key), "RS256", {"kid": key, **(header or {})}))

    def bearer(self, **changed: Any) -> str:
        return f"Authorization: Bearer {self.token(**changed)}"

    def _issue(self, secret: str) -> str:
        self.issued.append(secret)
        return secret

    def answer(self, request: Message) -> bytes:
        match request.target.partition("?")[0]:
            case "/.well-known/openid-configuration":
                names = "authorization", "token", "userinfo", "end_session"
                endpoints = {f"{name}_endpoint": f"{self.base}/{name}" for name in names}
                return _json({"issuer": self.issuer, "jwks_uri": f"{self.base}/keys", **endpoints, **self.metadata})
            case "/keys":
                return _json({"keys": [public_jwk(self.key)]})
            case "/authorization":
                code = self._issue(secrets.token_hex(16))
                login = self._logins[code] = query_of(request.target)
                back = f"{login['redirect_uri']}?{urlencode({'code': code, 'state': login['state']})}"
                return ok(b"", f"Location: {back}", status="302 Found")
            case "/token":
                return self._redeem(request)
            case "/userinfo":
                return _json(self.user | self.userinfo)
            case _:
                return ok(b"", status="404 Not Found")

    def _redeem(self, request: Message) -> bytes:
        client, _, secret = base64.b64decode(request.field("Authorization")[6:]).decode().partition(":")
        client, secret = unquote_plus(client), unquote_plus(secret)
        form = dict(parse_qsl(request.body.decode()))
        if self.wants_secret_in_body:
            client, secret = form.get("client_id", ""), form.get("client_secret", "")
        if secret != SECRET:
            return _json({"error": "invalid_client"}, "401 Unauthorized")
        login = self._logins.pop(form["code"], {})
        expected = {
            "client_id": client,
            "redirect_uri": form.get("redirect_uri"),
            "code_challenge": encoded(hashlib.sha256(form.get("code_verifier", "").encode()).digest()),
            "code_challenge_method": "S256",
        }
        if any(login.get(name) != value for name, value in expected.items()):
            return _json({"error": "invalid_grant"}, "400 Bad Request")
        opaque = {name: self._issue(secrets.token_hex(16)) for name in ("access_token", "refresh_token")}
        claims: dict[str, Any] = {"aud": client, "nonce": login["nonce"], **self.user}
        for scope in login["scope"].split():
            claims |= self.by_scope.get(scope, {})
        if self.access_claims is not None:
            opaque["access_token"] = self.token(**self.access_claims)
        return _json({"id_token": self.token(**claims), "token_type": "Bearer", **opaque})


class Provider(ProviderScript):
    """With a real server. Requests wait while `awake` is cleared."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.server = Origin(tls=tls)
        self.server.fallback = self._serve
        self.address = f"127.0.0.1:{self.server.port}"
        super().__init__(f"{'https' if tls else 'http'}://{self.address}")
        self.is_down = False
        self.awake = threading.Event()
        self.awake.set()

    def close(self) -> None:
        self.awake.set()
        self.server.close()

    def _serve(self, talk: Talk, request: Message) -> bool:
        self.awake.wait(PATIENCE)
        return not self.is_down and bool(talk.send(self.answer(request)))
