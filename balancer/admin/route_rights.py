"""The right that each route of the admin API needs from a named credential. The admin token has them all.

Invariant: a route that is not listed is closed to all credentials.
"""

from typing import Final

from balancer.admin.tokens import READABLE
from balancer.credentials.rights import NamedCredential, Right

_API: Final = "/api/v1/"
# `/cluster/credential` is left out, because it gives away the admin token, which no revocation would end.
_TO_READ: Final = {
    **dict.fromkeys(READABLE, Right.STATUS),
    f"{_API}decisions": Right.STATUS,
    f"{_API}restrictions": Right.STATUS,
    f"{_API}pools/{{pool}}/deployment": Right.DEPLOY,
    f"{_API}config": Right.PUSH,
    f"{_API}secrets": Right.PUSH,
    f"{_API}shared-config": Right.PUSH,
    f"{_API}shared-config/push": Right.PUSH,
    f"{_API}cluster/revocations": Right.ADMIN,
    f"{_API}cluster/token": Right.ADMIN,
    f"{_API}containers": Right.ADMIN,
    f"{_API}process": Right.ADMIN,
    f"{_API}requests": Right.ADMIN,
}
_TO_CHANGE: Final = {
    f"{_API}cache/purge": Right.DEPLOY,
    f"{_API}pools/{{pool}}/backends": Right.DEPLOY,
    f"{_API}pools/{{pool}}/backends/{{name}}": Right.DEPLOY,
    f"{_API}pools/{{pool}}/deployment": Right.DEPLOY,
    f"{_API}restrictions": Right.DEPLOY,
    f"{_API}explain": Right.PUSH,
    f"{_API}secrets": Right.PUSH,
    f"{_API}shared-config/push": Right.PUSH,
    f"{_API}cluster/moves": Right.ADMIN,
    f"{_API}cluster/revocations": Right.ADMIN,
    f"{_API}floating-address/move": Right.ADMIN,
    f"{_API}notify/test": Right.ADMIN,
    f"{_API}reload": Right.ADMIN,
    f"{_API}upgrade": Right.ADMIN,
    f"{_API}upgrade/member/stop": Right.ADMIN,
}


def right_for(pattern: str, *, is_change: bool) -> Right | None:
    return (_TO_CHANGE if is_change else _TO_READ).get(pattern)


def sees_values(credential: NamedCredential) -> bool:
    """Whether answers may quote the configuration."""
    return credential.may(Right.PUSH)
