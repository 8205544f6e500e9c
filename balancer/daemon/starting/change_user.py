"""Makes the process run as the configured user.

The change must come first, so that this user owns everything that the process creates.
"""

import os
from contextlib import suppress

from balancer.config.model import Config
from balancer.daemon.acme import storage
from balancer.daemon.loading.this_machine import is_default_data_dir
from balancer.daemon.privileges import privileges
from balancer.daemon.privileges.permissions import check_installation
from balancer.daemon.privileges.privileges import Account
from balancer.daemon.workers import access_log_file
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()


def change_user(config: Config, account: Account | None, *, lenient: bool = False) -> None:
    """Run as the configured user from now on, and create this user's folders. Raises PrivilegeError."""
    _change_user(account)
    embedded = None if config.coordination is None else config.coordination.embedded
    if embedded is not None:
        with suppress(OSError):  # if this fails, traffic continues, and the cluster member reports the problem later
            if is_default_data_dir(embedded.data_dir):
                privileges.take_folder(embedded.data_dir)
            else:  # it may also have other files, such as the configuration
                privileges.make_folder(embedded.data_dir)
    with suppress(OSError):  # if this fails, the first order of a certificate reports the problem
        storage.make_ready(config)
    access_log_file.make_all_ready(config, lenient=lenient)


def _change_user(account: Account | None) -> None:
    if os.geteuid() != 0:
        if account is not None and account.uid != os.geteuid():
            log.warning(events.USER_IGNORED, user=account.name)
        return
    if account is None:
        log.warning(events.RUNS_AS_ROOT, remedy="set user to an account without rights, or to root if this is meant")
        return
    if (account.uid, account.gid) == (os.geteuid(), os.getegid()):
        # The process already runs as this user, for example with `user: root`. Skip the calls below, because containers
        # may forbid them.
        return
    privileges.become(account)
    check_installation(account)
