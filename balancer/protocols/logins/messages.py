"""The messages about logins on a worker's control channel. Only the supervisor talks to providers.

A worker's requests and their replies: WantProvider -> ProviderState; RedeemCode -> Redeemed.
"""

from typing import Final, Literal

import msgspec

from balancer.config.model import Provider

REPLY_SECONDS: Final = 20.0  # the supervisor replies before this time, also if the provider is silent
type Stage = Literal[
    "began", "succeeded", "clock", "cookie", "keys", "refused", "token", "too_large", "unmarked", "unverified"
]


class WantProvider(msgspec.Struct, frozen=True, tag=True):
    """With `renew`, a token has an unknown key: the supervisor first fetches the keys, unless it just has."""

    provider: Provider
    renew: bool = False


class ProviderState(msgspec.Struct, frozen=True, tag=True):
    """Also sent to all workers after each change. `keys` is the last good key set in JSON, or empty.

    `error` is the cause if the last fetch has failed. Only operators see it.
    """

    provider: Provider
    keys: bytes = b""
    login_url: str = ""
    logout_url: str = ""
    error: str = ""


class RedeemCode(msgspec.Struct, frozen=True, tag=True):
    """Exchange a code for an ID token, at most once. If that lacks one of `claims`, also ask for userinfo."""

    provider: Provider
    client_id: str
    code: str
    verifier: str
    redirect_uri: str
    claims: tuple[str, ...]


class Redeemed(msgspec.Struct, frozen=True, tag=True):
    """Nothing here is verified. `userinfo` is JSON, or empty. `error` is a clause that the user may see."""

    id_token: str = ""
    userinfo: bytes = b""
    error: str = ""
    unavailable: bool = False  # the error is no refusal
    access_token: str = ""  # only if the ID token lacks needed roles
    is_wrong_code: bool = False  # the error is the client's


class LoginReport(msgspec.Struct, frozen=True, tag=True):
    """How far a login came. A worker sends at most one per second for each client ID and stage.

    - `began`, `succeeded`: `detail` is the callback's URL. Clients choose its host.
    - `clock`: a correctly signed token is from the future, or a new ID token has expired.
    - `cookie`: a callback came without its cookie, or its state has a foreign seal. Strangers can cause this.
    - `keys`: the key set has no usable key.
    - `refused`: a callback has an error other than `access_denied`. Strangers can cause this.
    - `token`: the ID token is invalid.
    - `too_large`: the session does not fit into a cookie.
    - `unmarked`, `unverified`: the address is ignored, because `email_verified` is missing or false.
    """

    provider: Provider
    client_id: str  # empty for `jwt`
    stage: Stage
    detail: str


LoginMessage = WantProvider | ProviderState | RedeemCode | Redeemed | LoginReport
