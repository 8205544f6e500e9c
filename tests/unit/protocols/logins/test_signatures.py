"""The key decides the algorithm, and nothing that a client sends raises another error than TokenError."""

import io
import json
import runpy
from random import Random

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa, x25519
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from jwt.algorithms import HMACAlgorithm, RSAAlgorithm
from jwt.utils import base64url_encode

from balancer.protocols.logins import check_keys
from balancer.protocols.logins.claims import TokenError
from balancer.protocols.logins.signatures import KeysError, KeySet, SignatureError, UnknownKeyError, unverified_claims

RSA = rsa.generate_private_key(65537, 2048)
PRIVATE = {"RS256": RSA, "PS512": RSA, "ES256": ec.generate_private_key(ec.SECP256R1())}
PRIVATE["EdDSA"] = ed25519.Ed25519PrivateKey.generate()
PUBLIC = RSAAlgorithm.to_jwk(RSA.public_key(), as_dict=True) | {"kid": "one", "alg": "RS256"}
SECRET = "s" * 32
CLAIMS = {"sub": "alice"}


def pem(key):
    return key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


def key_set(*keys, is_file=False):
    return KeySet(json.dumps({"keys": keys}).encode(), is_file=is_file)


def signed(key, algorithm, **header):
    return jwt.encode(CLAIMS, key, algorithm, header).encode()


@pytest.mark.parametrize("algorithm", PRIVATE)
def test_a_file_may_have_several_keys_in_pem(algorithm):
    keys = KeySet(b"".join(map(pem, PRIVATE.values())).replace(b"\n", b"\r\n"), is_file=True)
    assert keys.verify(signed(PRIVATE[algorithm], algorithm, kid="any")) == CLAIMS


@pytest.mark.parametrize(("key", "algorithm"), [(None, "none"), (SECRET, "HS256"), (RSA, "PS256")])
def test_the_token_cannot_choose_the_algorithm(key, algorithm):
    with pytest.raises(TokenError, match=f'`alg` is "{algorithm}"'):
        key_set(PUBLIC, HMACAlgorithm.to_jwk(SECRET, as_dict=True), is_file=True).verify(signed(key, algorithm))


def test_a_token_needs_claims_and_a_key_as_long_as_its_hash():
    keys = key_set(HMACAlgorithm.to_jwk(SECRET, as_dict=True), is_file=True)
    with pytest.raises(TokenError, match="no JSON object"):
        keys.verify(jwt.PyJWS().encode(b"[]", SECRET, "HS256").encode())
    with pytest.raises(TokenError, match="too short"):
        keys.verify(signed(SECRET * 2, "HS512"))


def test_a_short_secret_does_not_hide_a_longer_one():
    keys = key_set(*(HMACAlgorithm.to_jwk(each, as_dict=True) for each in (SECRET, SECRET * 2)), is_file=True)
    assert keys.verify(signed(SECRET * 2, "HS512")) == CLAIMS
    with pytest.raises(SignatureError):
        keys.verify(signed(SECRET * 3, "HS512"))


def test_a_secret_counts_only_in_a_file():
    secret = HMACAlgorithm.to_jwk(SECRET, as_dict=True)
    assert key_set(secret, is_file=True).verify(signed(SECRET, "HS256")) == CLAIMS
    with pytest.raises(KeysError, match="keys_file"):
        key_set(secret)


def test_an_unknown_key_differs_from_a_wrong_signature():
    with pytest.raises(UnknownKeyError, match='`kid` is "two"'):
        key_set(PUBLIC).verify(signed(RSA, "RS256", kid="two"))
    with pytest.raises(SignatureError) as raised:
        key_set(PUBLIC).verify(signed(RSA, "RS256", kid="one").rpartition(b".")[0] + b".AAAA")
    assert raised.type is SignatureError


@pytest.mark.parametrize("change", [{"use": "enc"}, {"alg": "RSA-OAEP"}, {"n": 5}, {"crv": ["x"]}, {"d": "AQAB"}])
def test_a_key_that_cannot_verify_is_left_out(change):
    assert key_set(PUBLIC | change, PUBLIC).verify(signed(RSA, "RS256")) == CLAIMS
    with pytest.raises(KeysError):
        key_set(PUBLIC | change)


def test_a_wrong_file_says_what_would_be_right():
    private = RSA.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    short = pem(rsa.generate_private_key(65537, 1024))
    for content, advice in {b"": "expected a key set", b"[]": "in PEM", private: "-pubout", short: "2048"}.items():
        with pytest.raises(KeysError, match=advice):
            KeySet(content, is_file=True)


def test_the_process_for_keys_names_the_problem_of_each_file(monkeypatch, capsys):
    other_kind = pem(x25519.X25519PrivateKey.generate())
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(msgspec.json.encode([pem(RSA), b"[]", other_kind]))))
    runpy.run_path(check_keys.__file__, run_name="__main__")
    assert [bool(problem) for problem in json.loads(capsys.readouterr().out)] == [False, True, True]


def test_odd_headers_are_refused():
    keys, rng = key_set(PUBLIC), Random(1)
    values = [None, False, 1, "RS256", "one", "\ud800", [], ["b64"], [[]], {}]
    names = ["alg", "kid", "crit", "b64", "typ"]
    headers = [
        json.dumps({"alg": "RS256"} | {rng.choice(names): rng.choice(values) for _ in "abc"}) for _ in range(500)
    ]
    for header in (*headers, "[" * 5000, "1", "", "9" * 5000):
        with pytest.raises(TokenError) as raised:
            keys.verify(base64url_encode(header.encode()) + b".e30.AAAA")
        assert str(raised.value).isascii()


def test_unverified_claims_need_no_key_but_must_be_an_object() -> None:
    claims = {"iss": "other", "exp": 1}
    assert unverified_claims(jwt.encode(claims, "k" * 32).encode()) == claims
    with pytest.raises(TokenError, match="no JSON object"):
        unverified_claims(jwt.PyJWS().encode(b"[]", "k" * 32).encode())
