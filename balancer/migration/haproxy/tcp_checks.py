"""Converts `tcp-check`, `redis-check` and `mysql-check` into one question and one expected answer.

Several steps are joined only for Redis, which answers commands that arrive together. No note shows what is sent.
"""

import re
import struct
from typing import Any, Final

from msgspec.structs import replace

from balancer.migration.haproxy.options import PROXY_HEADERS, Options
from balancer.migration.haproxy.sections import Line, Section
from balancer.migration.plan import Loss, Plan
from balancer.migration.words import use

_SENDS: Final = {"send": "send", "send-binary": "send_hex"}
_EXPECTS: Final = {"string": "expect_text", "binary": "expect_hex"}
_REDIS_COMMANDS: Final = re.compile(r"(?i)(?:(?:AUTH|PING|INFO|ROLE|QUIT)\b[^\r\n]*\r?\n)+")
_ACKNOWLEDGEMENTS: Final = ("+PONG", "PONG", "+OK", "OK")
_ONLY_CONNECTS: Final = (
    "a check sends once and expects one text, so this one only connects; write `send` and `expect_text` of "
    "`health_check`"
)
_NO_PROXY_HEADER: Final = (
    "a check sends a PROXY header only if its pool has `proxy_protocol` and it names no port, so this one only connects"
)
_NO_MYSQL_USER: Final = "the check only connects; to test a login at MariaDB, add `user`, and import again"
_ONLY_MARIADB: Final = (
    "The login of `mysql-check` works with MariaDB, but MySQL 9 refuses it and would count as down. "
    "For MySQL, write `health_check: tcp`."
)
_NO_NEW_LOGIN: Final = "the login of `post-80` has no counterpart, so the check only connects"
# The capabilities PROTOCOL_41 and SECURE_CONNECTION, the largest packet, and the character set utf8.
_MYSQL_LOGIN_HEAD: Final = struct.pack("<IIB23x", 0x8200, 1 << 24, 33)
_MYSQL_QUIT: Final = b"\1"
_MYSQL_OK: Final = "000002000000"  # a short packet with the sequence number 2: OK, no rows, no insert ID

type Step = tuple[str, str]
"""Our key and its value. The key is "" if the step has no counterpart."""


def tcp_question(section: Section, lines: list[Line], server: Options, plan: Plan) -> dict[str, Any]:
    """Return the keys for what a check sends and expects. `lines` are those of `tcp-check`."""
    made = _question(section, lines, server, plan)
    if made and _lacks_proxy_header(lines, server):
        plan.omit(section.place, _NO_PROXY_HEADER, Loss.TASK)
        return {}
    if "AUTH " in made.get("send", "").upper():
        plan.advise("`send` of a health check has a password. Let only the balancer's user read the new file.")
    return made


def _question(section: Section, lines: list[Line], server: Options, plan: Plan) -> dict[str, str]:
    if section.option("redis-check") is not None:
        return {"send": "PING\r\n", "expect_text": "+PONG"}
    if (mysql := section.option("mysql-check")) is not None:
        return _for_mysql(mysql, plan)
    dialogue = [line for line in lines if line.args and line.args[0].startswith(("send", "expect"))]
    use(*(word for line in dialogue for word in line.args))
    if not dialogue or section.option("tcp-check") is None:  # without the option, HAProxy ignores the steps
        return {}
    steps = [_step(line) for line in dialogue]
    made = _single(steps) or _for_redis(steps)
    connects = [line.args for line in lines if line.args[:1] == ["connect"]]
    has_tls = "check-ssl" in server or ("ssl" in server and "port" not in server)
    lacks_tls = any("ssl" in words for words in connects) and not has_tls  # a password would be sent in the clear
    if not made or len(connects) > 1 or lacks_tls:
        plan.omit(replace(dialogue[0].place, text="tcp-check"), _ONLY_CONNECTS, Loss.TASK)
        return {}
    return made


def _lacks_proxy_header(lines: list[Line], server: Options) -> bool:
    """Whether only HAProxy's check sends a PROXY header. A server that waits for one would never answer ours."""
    connect = [word for line in lines if line.args[:1] == ["connect"] for word in line.args]
    needs_header = "send-proxy" in connect or "check-send-proxy" in server
    names_port = "port" in connect or "port" in server
    return needs_header and (names_port or not any(word in server for word in PROXY_HEADERS))


def _for_mysql(option: Line, plan: Plan) -> dict[str, str]:
    """Log in without a password, and quit. MySQL blocks a host after 100 connections in a row that try no login."""
    use(*option.args)
    words = option.args[1:]
    if len(words) < 2 or words[0] != "user":
        plan.omit(option.place, _NO_MYSQL_USER, Loss.TASK)
        return {}
    if "post-80" in words[2:]:
        plan.omit(option.place, _NO_NEW_LOGIN, Loss.TASK)
        return {}
    plan.advise(_ONLY_MARIADB)
    login = _MYSQL_LOGIN_HEAD + words[1].encode() + b"\0\0"  # the end of the name, and the length of the password
    sent = _mysql_packet(login, sequence=1) + _mysql_packet(_MYSQL_QUIT, sequence=0)
    return {"send_hex": sent.hex(), "expect_hex": _MYSQL_OK}


def _mysql_packet(payload: bytes, *, sequence: int) -> bytes:
    return len(payload).to_bytes(3, "little") + bytes([sequence]) + payload


def _step(line: Line) -> Step:
    verb, *words = line.args
    if verb in _SENDS and words:
        return _SENDS[verb], str(words[0])
    while words[:1] in (["comment"], ["min-recv"]):
        words = words[2:]
    if verb != "expect" or len(words) < 2:
        return "", ""
    method, text = words[:2]
    if method == "rstring" and re.fullmatch(r"[\w :-]+", text):
        method = "string"
    return _EXPECTS.get(method, ""), str(text)


def _single(steps: list[Step]) -> dict[str, str]:
    """Translate a greeting, or one question that may be written in several lines."""
    *sent, (last, expected) = steps
    keys = {key for key, _ in sent}
    if last not in _EXPECTS.values() or len(keys) > 1 or not keys <= {*_SENDS.values()}:
        return {}
    return {**dict.fromkeys(keys, "".join(text for _, text in sent)), last: expected}


def _for_redis(steps: list[Step]) -> dict[str, str]:
    sent = "".join(text for key, text in steps if key == "send")
    is_text = {key for key, _ in steps} == {"send", "expect_text"}
    if not is_text or steps[0][0] != "send" or not _REDIS_COMMANDS.fullmatch(sent):
        return {}
    expected = {text.strip() for key, text in steps if key == "expect_text"}
    # QUIT gets +OK even after a wrong password, so +OK proves nothing.
    telling = expected.difference(_ACKNOWLEDGEMENTS) or expected.intersection(("+PONG", "PONG"))
    return {"send": sent, "expect_text": telling.pop()} if len(telling) == 1 else {}
