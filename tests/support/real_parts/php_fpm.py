"""A php-fpm of its own for tests: `with PhpFpm(folder) as php: ...`, with scripts in `php.root`."""

import os
import pwd
import subprocess
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType

from tests.support.daemons.daemon import wait_until
from tests.support.real_parts.programs import require_program

CHILDREN = 3

_POOL = """
[global]
error_log = {folder}/fpm.log
daemonize = no
[www]
listen = {folder}/php.sock
pm = static
pm.max_children = {children}
clear_env = yes
catch_workers_output = no
request_terminate_timeout = 20s
php_admin_value[session.save_path] = {folder}
php_admin_value[sys_temp_dir] = {folder}
php_admin_value[upload_tmp_dir] = {folder}
php_admin_value[post_max_size] = 100M
php_admin_value[upload_max_filesize] = 100M
php_admin_value[display_errors] = off
php_admin_value[output_buffering] = off
php_admin_value[log_errors] = on
php_admin_value[html_errors] = off
"""


class PhpFpm:
    """A running php-fpm with CHILDREN processes, which listens on the socket `address`."""

    def __init__(self, folder: Path, *, launcher: Sequence[str] = ()) -> None:
        """`launcher` is a command that starts the one behind it."""
        self.folder = folder
        self.root = folder / "html"
        self.root.mkdir()
        self.address = f"unix:{folder}/php.sock"
        program = require_program("php-fpm8.2")
        settings = folder / "fpm.conf"
        settings.write_text(_POOL.format(folder=folder, children=CHILDREN))
        command = [str(program), "--nodaemonize", "--fpm-config", str(settings)]
        if os.geteuid() == 0:
            command.append("--allow-to-run-as-root")
            settings.write_text(settings.read_text() + f"user = {pwd.getpwuid(0).pw_name}\n")
        self.process = subprocess.Popen([*launcher, *command], stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        assert wait_until((folder / "php.sock").exists, 30), self.log

    @property
    def log(self) -> str:
        """What php-fpm has logged."""
        path = self.folder / "fpm.log"
        return path.read_text() if path.exists() else ""

    def script(self, name: str, code: str) -> None:
        """Write a script; `code` begins inside PHP."""
        path = self.root / name.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"<?php {code}")

    def close(self) -> None:
        """End it."""
        self.process.terminate()
        self.process.wait(30)

    def __enter__(self) -> PhpFpm:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()
