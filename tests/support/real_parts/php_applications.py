"""PHP applications from Debian's packages, with the servers that they need.

All programs here run in a mount namespace of their own, in which copies lie over the folders of the packages below /etc
and /var. So the configuration and the data of the machine stay as they are.
"""

import hashlib
import shutil
import sqlite3
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType

from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports
from tests.support.real_parts.php_fpm import PhpFpm
from tests.support.real_parts.programs import require_program

USER, PASSWORD = "admin", "correct-horse-7"
_FOLDERS = (
    *("/etc/wordpress", "/etc/phpmyadmin", "/etc/mediawiki", "/etc/roundcube", "/etc/dokuwiki"),
    *("/var/lib/wordpress", "/var/lib/phpmyadmin", "/var/lib/mediawiki", "/var/lib/roundcube", "/var/lib/dokuwiki"),
    "/var/log/roundcube",
)
_WORDPRESS = """<?php
define('DB_NAME', 'wordpress'); define('DB_USER', '{user}'); define('DB_PASSWORD', '{password}');
define('DB_HOST', 'localhost:{socket}');
define('WP_HOME', 'http://' . $_SERVER['HTTP_HOST']); define('WP_SITEURL', WP_HOME);
define('WP_HTTP_BLOCK_EXTERNAL', true); define('DISABLE_WP_CRON', true);
"""
_PHPMYADMIN = """<?php
$cfg['Servers'][1] = ['auth_type' => 'cookie', 'host' => 'localhost', 'socket' => '{socket}'];
$cfg['VersionCheck'] = false;
"""
_ROUNDCUBE = """<?php
$dbtype = 'sqlite3'; $basepath = '{folder}'; $dbname = 'roundcube.db';
"""
_DOVECOT = """
base_dir = {folder}/run
state_dir = {folder}/run
log_path = {folder}/log
protocols = imap
listen = 127.0.0.1
ssl = no
disable_plaintext_auth = no
first_valid_uid = 1
service imap-login {{
  inet_listener imap {{
    port = {port}
  }}
  inet_listener imaps {{
    port = 0
  }}
}}
passdb {{
  driver = static
  args = password={password}
}}
userdb {{
  driver = static
  args = uid=www-data gid=www-data home={folder}/mail
}}
mail_location = maildir:{folder}/mail
"""


class PhpApplications:
    """WordPress, phpMyAdmin, MediaWiki, Roundcube and DokuWiki. `address` is the socket of the php-fpm that runs them.

    USER can log in to all of them with PASSWORD. WordPress still needs its installation in the browser.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._programs = ExitStack()
        copies = {path: str(folder / path[1:].replace("/", "-")) for path in _FOLDERS}
        for path, copy in copies.items():
            shutil.copytree(path, copy, symlinks=True)
        mounts = " && ".join(f'mount --bind "{copy}" {path}' for path, copy in copies.items())
        self._launcher = ("unshare", "--mount", "sh", "-c", f'{mounts} && exec "$@"', "sh")
        try:
            wiki = self._mediawiki()
            self._configure()
            self._mail()
            self._database()
            assert wiki.wait(100) == 0
            settings = Path(copies["/etc/mediawiki"], "LocalSettings.php")
            settings.write_text(settings.read_text() + "$wgServer = 'http://' . $_SERVER['HTTP_HOST'];\n")
            (folder / "php").mkdir()
            self.address = self._programs.enter_context(PhpFpm(folder / "php", launcher=self._launcher)).address
        except BaseException:
            self._programs.close()
            raise

    def _start(self, command: Sequence[str | Path], log: str) -> subprocess.Popen[bytes]:
        with (self._folder / log).open("wb") as out:
            process = subprocess.Popen(
                [*self._launcher, *map(str, command)], stdin=subprocess.DEVNULL, stdout=out, stderr=out
            )
        self._programs.callback(_end, process)
        return process

    def _mediawiki(self) -> subprocess.Popen[bytes]:
        """Begin the installation of MediaWiki, which takes some seconds."""
        options = [
            "--dbtype=sqlite",
            f"--dbpath={self._folder}",
            "--confpath=/etc/mediawiki",
            "--scriptpath=/mediawiki",
        ]
        script = "/usr/share/mediawiki/maintenance/install.php"
        return self._start(
            [require_program("php8.2"), script, *options, f"--pass={PASSWORD}", "Wiki", USER.title()], "mediawiki.log"
        )

    def _configure(self) -> None:
        folder = self._folder
        values = {"user": USER, "password": PASSWORD, "socket": folder / "mariadb.sock", "folder": folder}
        (folder / "etc-wordpress" / "config-127.0.0.1.php").write_text(_WORDPRESS.format(**values))
        (folder / "etc-phpmyadmin" / "conf.d" / "test.php").write_text(_PHPMYADMIN.format(**values))
        (folder / "etc-roundcube" / "debian-db.php").write_text(_ROUNDCUBE.format(**values))
        with sqlite3.connect(folder / "roundcube.db") as database:
            database.executescript(Path("/usr/share/roundcube/SQL/sqlite.initial.sql").read_text())
        users = folder / "var-lib-dokuwiki" / "acl" / "users.auth.php"
        users.write_text(f"{USER}:{hashlib.md5(PASSWORD.encode()).hexdigest()}:Admin:admin@localhost:admin,user\n")

    def _mail(self) -> None:
        """Start the mail server that Roundcube needs."""
        folder, (port,) = self._folder / "dovecot", free_ports(1)
        (folder / "run").mkdir(parents=True)
        (folder / "mail").mkdir()
        shutil.chown(folder / "mail", "www-data", "www-data")
        (folder / "dovecot.conf").write_text(_DOVECOT.format(folder=folder, port=port, password=PASSWORD))
        self._start([require_program("dovecot"), "-F", "-c", folder / "dovecot.conf"], "dovecot.log")
        settings = self._folder / "etc-roundcube" / "config.inc.php"
        settings.write_text(settings.read_text() + f"\n$config['imap_host'] = '127.0.0.1:{port}';\n")

    def _database(self) -> None:
        """Start MariaDB for WordPress and phpMyAdmin. It listens only on a Unix socket."""
        data, socket = self._folder / "mariadb", self._folder / "mariadb.sock"
        options = ["--no-defaults", f"--datadir={data}", "--user=root"]
        install = [str(require_program("mariadb-install-db")), *options, "--auth-root-authentication-method=normal"]
        subprocess.run(install, check=True, capture_output=True, timeout=100)
        commands = self._folder / "first.sql"
        commands.write_text(
            f"CREATE DATABASE wordpress;\n"
            f"CREATE USER {USER}@localhost IDENTIFIED BY '{PASSWORD}';\n"
            f"GRANT ALL ON *.* TO {USER}@localhost;\n"
        )
        settings = [
            "--skip-networking",
            f"--socket={socket}",
            f"--init-file={commands}",
            "--innodb-flush-log-at-trx-commit=0",
        ]
        self._start([require_program("mariadbd"), *options, *settings], "mariadb.log")
        assert wait_until(socket.exists, 60), (self._folder / "mariadb.log").read_text()

    def __enter__(self) -> PhpApplications:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._programs.close()


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    process.wait(60)
