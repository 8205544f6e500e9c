"""`balancer systemd-unit`: print a systemd unit for this installation."""

import math
import os

import click

from balancer import __version__, python_process
from balancer.cli.local_config import read_local_config
from balancer.config.model import Config
from balancer.daemon.loading.config_file import UnusableFileError
from balancer.errors import ConfigError
from balancer.transport.sockets.listening import url

_CONFIG = "/etc/balancer/balancer.yaml"
_SOCKETS = 256 * 256  # enough for 256 workers with 256 addresses: each worker has one socket per address
_STOP_LEAST = 120.0  # the minimum time limit for a stop in seconds, which is enough for the default grace times
_STOP_MARGIN = 20.0  # after the grace times, the processes have this many seconds to end

_UNIT = """\
# Made by `balancer systemd-unit` of version {version}.
[Unit]
Description=balancer ({config})
After=network-online.target nss-lookup.target
Wants=network-online.target
# A file, a mount or an address may become available late, so systemd tries again without a limit.
StartLimitIntervalSec=0

[Service]
Type=notify
NotifyAccess=main
ExecStart={run}
ExecReload={reload}
TimeoutStartSec=infinity
# More than shutdown_delay, shutdown_grace and tunnel_grace of the file together.
TimeoutStopSec={stop}
Restart=on-failure
RestartSec=1

# No connection is refused during a restart: systemd keeps the listening sockets, one per address and worker, and the
# old processes finish their requests beside the new ones.
KillMode=process
RestartKillSignal=SIGPWR
FileDescriptorStoreMax={sockets}
# From version 254 on, systemd sets this variable itself.
Environment=FDSTORE={sockets}

# If the kernel kills a worker for its use of memory, it is replaced, and the others continue.
OOMPolicy=continue
LimitNOFILE=1048576

# The daemon needs root to read keys, bind low ports and create files for `user`. `floating_address` also needs
# CAP_NET_ADMIN, CAP_NET_RAW, AF_NETLINK and AF_PACKET, so do not restrict these.
NoNewPrivileges=yes
ProtectSystem={system}
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
LockPersonality=yes
RestrictNamespaces=yes
RestrictRealtime=yes
SystemCallArchitectures=native
# RestrictSUIDSGID would block openat2, with which workers read cached files.

[Install]
WantedBy=multi-user.target
"""


def unit(program: list[str], path: str, config: Config | None) -> str:
    """Return the unit that runs `program` with the file `path`. `config` is None if the file cannot be used."""
    reload, stop = [*program, "reload"], _STOP_LEAST
    if config is not None:
        stop = max(stop, config.time_to_stop_listening + config.shutdown_grace + config.tunnel_grace + _STOP_MARGIN)
        if config.admin.bind.path or config.admin.bind.port:
            reload += ["--admin", url(config.admin.bind)]
        if config.admin.token_file:
            reload += ["--token-file", config.admin.token_file]
    if "--admin" not in reload:  # with another daemon beside it, the directory of the file decides
        reload = ["/usr/bin/env", "-C", os.path.dirname(path), *reload]
    return _UNIT.format(
        version=__version__,
        config=path.replace("%", "%%"),
        run=_line([*program, "run", path]),
        reload=_line(reload),
        stop=math.ceil(stop),
        sockets=_SOCKETS,
        # Relative paths start from the folder of the configuration file, so the daemon may write logs and data there.
        # If that folder is below /usr or /boot, systemd must not make it read-only.
        system="no" if path.startswith(("/usr/", "/boot/")) else "yes",
    )


def _line(words: list[str]) -> str:
    """Return a command line in systemd's syntax, in which % and $ have a special meaning."""
    return " ".join(_word(word) for word in words)


def _word(text: str) -> str:
    text = text.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return text if text and not set(text) & set(" \t'\"\\;") else f'"{text}"'


@click.command("systemd-unit")
@click.argument("config", default=_CONFIG)
def command(config: str) -> None:
    """Print a systemd unit that runs this installation with the configuration file CONFIG. The default is
    /etc/balancer/balancer.yaml.

    The unit contains the time limit for a stop, and the admin address for reloads. Both come from the file, so print
    the unit again after you have changed `admin` or a grace time.
    """
    path = os.path.abspath(config)
    if not path.isprintable():
        raise click.ClickException(f"{path!r} cannot be written in a unit; rename the file")
    try:
        found = read_local_config(path).config
    except (ConfigError, UnusableFileError) as error:
        click.echo(
            f"note: the file cannot be used, so the unit has the defaults for `admin` and grace times:\n{error}",
            err=True,
        )
        found = None
    click.echo(unit(python_process.balancer(), path, found), nl=False)
