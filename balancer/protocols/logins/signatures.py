"""Reads the keys of a provider (RFC 7517), and verifies the signatures of tokens with PyJWT.

Invariant: the key decides the algorithm. A token's header only chooses among the keys; its `jku`, `jwk` and `x5u` are
ignored. Secrets for HMAC come only from a file that has no public key.
"""

import re
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

import msgspec

from balancer.errors import BalancerError
from balancer.protocols.logins.claims import Claims, TokenError, shown

if TYPE_CHECKING:
    from jwt import PyJWK

KEYS_MAX: Final = 200  # providers publish up to about ten
TRIED_MAX: Final = 10  # keys for one token without a `kid`, because each costs a verification
_ALGORITHMS: Final = {
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "P-256": ("ES256",),
    "P-384": ("ES384",),
    "P-521": ("ES512",),
    "Ed25519": ("EdDSA",),
    "Ed448": ("EdDSA",),
    "oct": ("HS256", "HS384", "HS512"),
}
_PEM: Final = re.compile(rb"-----BEGIN ([A-Z ]+)-----.*?-----END \1-----", re.DOTALL)


class KeysError(BalancerError):
    """There is no usable key. The message says what would be right."""


class SignatureError(TokenError):
    """Probably a forgery. But some providers replace a key under the same name."""


class UnknownKeyError(SignatureError):
    """Probably the provider has a new key."""


def load_libraries() -> None:
    """Import the libraries of logins, so that no request waits for that. They take 18 MB. Raises ImportError."""
    for name in ("jwt", "cryptography.x509", "cryptography.fernet", "cryptography.hazmat.primitives.kdf.hkdf"):
        import_module(name)


class KeySet:
    def __init__(self, content: bytes, *, is_file: bool) -> None:
        """`content` is a key set or one key in JSON, or public keys and certificates in PEM. Raises KeysError."""
        import jwt

        self._jws = jwt.PyJWS(options={"verify_signature": True, "enforce_minimum_key_length": True})
        described = _described(content)[:KEYS_MAX]
        allows_secrets = is_file and all(each.get("kty") == "oct" for each in described)
        self._keys: list[tuple[PyJWK, tuple[str, ...]]] = []
        problem = "the list is empty"
        for each in described:
            try:
                self._keys.append(_key(each, allows_secrets))
            except _errors_of_keys() as error:  # a set may have keys for other purposes (RFC 7517 section 5)
                # The messages of PyJWT can contain the key.
                problem = str(error) if type(error) is ValueError else "a key is incomplete or damaged"
        if not self._keys:
            raise KeysError(f"there is no key for signatures: {problem}")

    def verify(self, token: bytes) -> Claims:
        """Return the claims, of which none is checked yet. Raises TokenError."""
        import jwt

        try:
            header = self._jws.get_unverified_header(token)
        except jwt.PyJWTError, RecursionError:
            raise TokenError("the token is no signed JWT, or has an unsupported header") from None
        name, algorithm = header.get("kid"), header.get("alg")
        named = [(key, algorithms) for key, algorithms in self._keys if name is None or key.key_id in (name, None)]
        if not named:
            known = [key.key_id for key, _ in self._keys]
            raise UnknownKeyError(f"the token's `kid` is {shown(name)}, expected one of {shown(known)}")
        fitting = [(key, algorithms) for key, algorithms in named if algorithm in algorithms]
        if not fitting:
            raise TokenError(f"the token's `alg` is {shown(algorithm)}, expected one of {shown(named[0][1])}")
        tried = fitting[:TRIED_MAX]
        unfit = 0
        for key, algorithms in tried:
            try:
                payload = self._jws.decode(token, jwt.Key.load(key.key, header["alg"]), algorithms)
                return msgspec.json.decode(payload, type=dict[str, object])
            except jwt.InvalidSignatureError:
                continue
            except jwt.InvalidKeyError:
                unfit += 1  # a later secret may be long enough
            except jwt.PyJWTError, msgspec.DecodeError, UnicodeDecodeError, RecursionError:
                raise TokenError("the token's payload is no JSON object") from None
        if unfit == len(tried):
            raise TokenError(f"the key is too short or unfit for {algorithm}")
        raise (UnknownKeyError if name is None else SignatureError)("the token's signature is wrong")


def unverified_claims(token: bytes) -> Claims:
    """Anybody can have written these, so use them only to choose keys or to refuse. Raises TokenError."""
    import jwt

    try:
        return jwt.decode(token, options={"verify_signature": False})
    except jwt.PyJWTError, RecursionError:
        raise TokenError("the token's payload is no JSON object") from None


def _errors_of_keys() -> tuple[type[Exception], ...]:
    from cryptography.exceptions import UnsupportedAlgorithm
    from jwt import PyJWTError

    return PyJWTError, ValueError, TypeError, KeyError, UnsupportedAlgorithm


def _described(content: bytes) -> list[dict[str, Any]]:
    content = content.removeprefix(b"\xef\xbb\xbf").lstrip()
    unreadable: tuple[type[Exception], ...] = (*_errors_of_keys(), msgspec.DecodeError, RecursionError)
    try:
        if not content.startswith(b"{") and (blocks := list(_PEM.finditer(content))):
            return [_from_pem(block[1], block[0]) for block in blocks]
        document = msgspec.json.decode(content, type=dict[str, Any])
        return msgspec.convert(document.get("keys", [document]), list[dict[str, Any]])
    except unreadable:
        raise KeysError('expected a key set in JSON, {"keys": [...]}, or public keys or certificates in PEM') from None


def _from_pem(kind: bytes, block: bytes) -> dict[str, Any]:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
    from cryptography.hazmat.primitives.serialization import load_pem_public_key
    from jwt.algorithms import ECAlgorithm, OKPAlgorithm, RSAAlgorithm

    if b"PRIVATE" in kind:
        raise KeysError("this is a private key; `openssl pkey -pubout` makes the public key from it")
    key = x509.load_pem_x509_certificate(block).public_key() if kind == b"CERTIFICATE" else load_pem_public_key(block)
    if isinstance(key, rsa.RSAPublicKey):
        return RSAAlgorithm.to_jwk(key, as_dict=True)
    if isinstance(key, ec.EllipticCurvePublicKey):
        return ECAlgorithm.to_jwk(key, as_dict=True)
    if isinstance(key, ed25519.Ed25519PublicKey | ed448.Ed448PublicKey):
        return OKPAlgorithm.to_jwk(key, as_dict=True)
    return {}


def _key(described: dict[str, Any], allows_secrets: bool) -> tuple[PyJWK, tuple[str, ...]]:
    import jwt

    kind = described.get("crv") or described.get("kty", "")
    algorithms = tuple(each for each in _ALGORITHMS.get(kind, ()) if described.get("alg", each) == each)
    if not algorithms or described.get("use", "sig") != "sig" or "verify" not in described.get("key_ops", ["verify"]):
        raise ValueError("expected a key of RSA, ECDSA or EdDSA with the use `sig`")
    if kind == "oct" and not allows_secrets:
        raise ValueError("a secret for HMAC needs a `keys_file` of its own")
    if "d" in described:
        raise ValueError("expected the public key, and not the private one")
    key = jwt.PyJWK(described, algorithms[0])
    if key.Algorithm.check_key_length(key.key):
        raise ValueError("expected at least 2048 bits for RSA, and the length of the hash for HMAC")
    return key, algorithms
