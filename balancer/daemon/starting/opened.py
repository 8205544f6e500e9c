"""What the daemon opens and reads before it creates its supervisor, partly with the rights of root."""

from collections.abc import Mapping

import msgspec

from balancer.admin.tokens import Tokens
from balancer.config.reading.files import Texts
from balancer.daemon.loading.loader_messages import Included
from balancer.daemon.member_process.early_member import EarlyMember
from balancer.daemon.privileges.runtime_dir import RuntimeDir
from balancer.daemon.saved_state.state_folder import StateFolder
from balancer.daemon.workers.listening_sockets import ListeningSockets
from balancer.fleet.saved.saved_shared import Copies


class Opened(msgspec.Struct, frozen=True):
    bindings: ListeningSockets
    admin: ListeningSockets
    runtime: RuntimeDir
    state: StateFolder
    files: Mapping[str, bytes]
    tokens: Tokens
    # A text that identifies the content of the configuration file (see `early_member.identify`), or "" if unknown.
    source: str = ""
    member: EarlyMember | None = None
    included: Included = Included()
    texts: Texts = Texts()
    shared: Copies = Copies()
    is_replacement: bool = False  # `files` then come from the lost supervisor
    memo: bytes = b""  # as in `Loaded`
