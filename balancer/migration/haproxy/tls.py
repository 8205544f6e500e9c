"""Converts the certificates of a listener in HAProxy, and its rules for the certificates of clients."""

import os
import re
from typing import Final

from balancer.migration.haproxy.options import Options
from balancer.migration.haproxy.sections import Line, Section
from balancer.migration.logins import close
from balancer.migration.plan import Listener, Loss, Place, Plan
from balancer.migration.source_files import SourceFiles
from balancer.migration.variables import REFERENCE, filled, has_reference
from balancer.migration.words import use

_ENDINGS: Final = (".pem", ".crt", ".cert")  # the endings of certificate files in a folder


class TlsReader:
    def __init__(self, sections: list[Section], files: SourceFiles, plan: Plan) -> None:
        lines = [line for section in sections if section.kind == "global" for line in section.lines]
        self.globals = Section("global", "", Place("", 0), lines)
        self._bases = {name: self.globals.take(name) for name in ("ca-base", "crt-base")}
        self._files = files
        self._plan = plan

    def located(self, path: str, base: str) -> str:
        """Return the complete path of a file, or "" for names such as @system-ca, which are not files.

        `base` is the name of the global setting for the folder of such files.
        """
        if path.startswith("@") or not path:
            return ""
        if path.startswith("/") or has_reference(path):
            return path
        return os.path.join(self._bases[base] or self._files.folder, path)

    def secure(self, listener: Listener, lines: list[Line]) -> None:
        """Add the certificates in `lines` to their listener, and let it verify the certificates of clients."""
        usual = [line.args for line in self.globals.all("ssl-default-bind-options")]
        for line in lines:
            found = Options(*usual, line.args[1:])
            least = found.parsed("ssl-min-ver", {"TLSv1.2": "1.2", "TLSv1.3": "1.3"}.get)
            if least == "1.3" or found.flag("force-tlsv13") or found.flag("no-tlsv12"):
                listener.tls["min_version"] = "1.3"
            found.take("force-tlsv13", "no-tlsv12")
            self._demand(listener, line, found)
            for word, path in found.pairs:
                if word in ("crt", "default-crt", "crt-list"):
                    use(word, path)
                    (self._listed if word == "crt-list" else self._use)(listener, line, path)
        if "client_ca" in listener.tls and not (listener.certificates or "client_auth" in listener.tls):
            close(listener, lines[0].place, "clients cannot show certificates to a site without one", self._plan)

    def _demand(self, listener: Listener, line: Line, found: Options) -> None:
        """Let the listener verify client certificates. They are required unless `verify` is `optional` or `none`."""
        wanted = found.get("verify") or "none"
        found.take(*["verify"] * (wanted in ("none", "optional", "required")))
        file = found.take("ca-file", "ca-verify-file")
        if wanted == "none":
            return
        authority = self.located(file, "ca-base")
        if not authority or listener.tls.setdefault("client_ca", authority) != authority:
            close(listener, line.place, "a listener has one file of authorities for `client_ca`", self._plan)
        if wanted == "optional":
            listener.tls["client_auth"] = "optional"

    def _listed(self, listener: Listener, line: Line, path: str) -> None:
        """Add the certificates in a `crt-list` file."""
        file = next(iter(self._files.included(path)), "")
        text = self._files.read(file) if file else ""
        reason = "" if file else f"there is no file {path}, which can demand client certificates"
        # Each line has a certificate, its options in brackets, and host names.
        for words in map(str.split, text.splitlines()):
            if words and not words[0].startswith("#"):
                self._use(listener, line, words[0])
        if re.search(r"(?m)^[^#\n]*\[[^]\n]*\bverify\b", text):
            reason = "its list verifies the clients of single sites; give these sites a listener of their own"
        elif own := re.search(r"(?m)^[^#\n]*(\[[^]\n]*\b(?:ssl-min-ver|ca-file|crl-file)\b.*\])", text):
            self._plan.omit(line.place, f"`{own[1]}` in its list is left out: a listener has one `tls`")
        if reason:
            close(listener, line.place, reason, self._plan)

    def _use(self, listener: Listener, line: Line, path: str) -> None:
        """Add the certificates in a file or folder. Each file has the certificate, its chain and its key."""
        full = self.located(path, "crt-base")
        files = [full]
        actual = filled(full)
        if os.path.isdir(actual):
            files = [os.path.join(full, name) for name in sorted(os.listdir(actual)) if name.endswith(_ENDINGS)]
        elif not re.search(rf"(?:\.\w+|{REFERENCE})$", full) and not os.path.exists(actual):
            self._plan.omit(
                line.place, f"there is no folder {path} here; list its files in `tls.certificates`", Loss.TASK
            )
            return
        for file in files:
            made = {"cert": file, "key": f"{file}.key" if os.path.exists(f"{filled(file)}.key") else file}
            listener.certificates += [made] if made not in listener.certificates else []
