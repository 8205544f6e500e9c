"""Converts the health checks of a backend in HAProxy (its manual, sections 4.2 and 5.2)."""

import re
from typing import Any, Final

from balancer.migration.haproxy.options import Options, number
from balancer.migration.haproxy.sections import Line, Section, milliseconds
from balancer.migration.haproxy.tcp_checks import tcp_question
from balancer.migration.plan import Plan
from balancer.migration.units import at_most, duration, present
from balancer.migration.words import use

OF_SERVERS: Final = ("inter", "fastinter", "rise", "fall", "on-marked-down")
"""The options of a server that become settings of the health check of its pool."""
_ROLES: Final = ("primary", "master", "leader", "replica", "read-write", "read-only", "standby-leader", "sync", "async")
"""Roles that Patroni reports. For example, `/primary` shows whether the server is the primary."""
_VERSION: Final = re.compile(r"HTTP/1\.[01]")


def health_check(section: Section, server: Options, plan: Plan) -> dict[str, Any]:
    """Return the health check for a pool. `server` has the options of the first server with a check."""
    option = section.option("httpchk")
    steps = section.own_or_default("tcp-check" if option is None else "http-check")
    question = tcp_question(section, steps, server, plan) if option is None else {}
    made: dict[str, Any] = {"type": "tcp", **question} if option is None else _request(option, steps, plan)
    section.option("tcp-check")
    for line in [line for line in steps if line.args[:1] == ["connect"]][:1]:
        use(line.args[0])
        connect = Options(line.args[1:])
        connect.take("default")
        made |= present(port=connect.parsed("port", number))
    made |= _times(section, server, waits_for_answer=option is not None or bool(question))
    if server.get("on-marked-down") == "shutdown-sessions":
        server.take("on-marked-down")
        name = made.get("path", "").strip("/")
        made["role"] = name if name in _ROLES else "active"
    if question.get("expect_text", "").strip() == "role:master":
        made["role"] = "primary"
        plan.remark("With `role`, connections to a Redis server end when it is no longer the primary.")
    ours = {"healthy_after": 1 if "role" in made else 2, "unhealthy_after": 3}
    for word, key, usual in (("rise", "healthy_after", 2), ("fall", "unhealthy_after", 3)):
        if (count := server.parsed(word, number) or usual) != ours[key]:
            made[key] = at_most(count, 100)
    return made


def _times(section: Section, server: Options, *, waits_for_answer: bool) -> dict[str, str]:
    """Return the times that differ from our defaults. In HAProxy, `inter` is the default of the other two."""
    interval = server.parsed("inter", milliseconds) or 2
    fast = server.parsed("fastinter", milliseconds) or interval
    timeout = interval
    if answer := section.timeout("check"):
        timeout = answer if waits_for_answer else min(section.timeout("connect") or interval, interval)
    return present(
        interval=duration(interval, least=0.01),
        fast_interval=fast != min(interval, 1) and duration(fast, least=0.01),
        timeout=timeout != 2 and duration(timeout, most=600),
    )


def _request(option: Line, steps: list[Line], plan: Plan) -> dict[str, Any]:
    """Return the request and the expected answer. Of a check with several requests, only the first one is sent."""
    head, *lines = re.split(r"\r\n|\\r\\n", " ".join(option.args[1:]))
    words = head.split()
    method, path = words[:2] if len(words) > 1 else ["OPTIONS", *words, "/"][:2]
    use(*option.args[: None if lines else 3], *filter(_VERSION.fullmatch, option.args[3:4]))
    fields = dict(line.split(":", 1) for line in lines if ":" in line)
    body = ""
    expected: dict[str, Any] = {}
    sends = [at for at, line in enumerate(steps) if line.args[:1] == ["send"]]
    for line in steps[: sends[1] if sends[1:] else None]:
        if line.args[:1] == ["send"]:
            sent = Options(line.args[1:])
            use(line.args[0], *(word for each in sent.fields for word in each))
            sent.take("comment")
            sent.parsed("ver", _VERSION.fullmatch)
            method, path = sent.take("meth") or method, sent.take("uri") or path
            body = sent.take("body")
            fields |= {name: value for _, name, value in sent.fields}
        elif line.args[:1] == ["expect"]:
            expected |= _expected(line, expected, plan)
    if "expect_text" in expected:  # an `expect` replaces the default, which tests the status
        expected.setdefault("expect_status", "200-599")
    headers = {name.strip(): value.strip() for name, value in fields.items() if name.lower() != "connection"}
    host = next((headers.pop(name) for name in list(headers) if name.lower() == "host"), "")
    if absolute := re.match(r"https?://([^/]+)(.*)", path):
        host, path = host or absolute[1], absolute[2]
    is_default = method.upper() == ("POST" if body else "GET")
    made = present(method="" if is_default else method.upper(), host=host, headers=headers, body=body)
    return {"path": path.partition("#")[0] if path.startswith("/") else "/", **made, **expected}


def _expected(line: Line, earlier: dict[str, Any], plan: Plan) -> dict[str, Any]:
    words = Options(line.args[1:])
    words.take("min-recv", "comment", "ok-status", "error-status", "tout-status")  # these only describe the result
    status, text = words.get("status"), words.get("string")
    pattern = r"\^?[\[(]?([2345|,-]+)[\])]?(?:\[0-9\]|\\d|\.|x)*(?:\{2\}|\*)?\$?"
    classes = re.fullmatch(pattern, words.get("rstatus"))
    made: dict[str, Any] = {}
    if re.fullmatch(r"[2-5]\d\d(-[2-5]\d\d)?(,[2-5]\d\d(-[2-5]\d\d)?)*", status):
        made = {"expect_status": status.split(",") if "," in status else status}
    elif classes is not None and (digits := sorted(set(re.findall(r"[2-5]", classes[1])))):
        has_gap = "-" not in classes[1] and int(digits[-1]) - int(digits[0]) >= len(digits)
        ranges = [f"{digit}00-{digit}99" for digit in digits]
        made = {"expect_status": ranges if has_gap else f"{digits[0]}00-{digits[-1]}99"}
    elif text:
        made = {"expect_text": text}
    if made and all(earlier.get(key, value) == value for key, value in made.items()):
        use(line.args[0])
        words.take("status", "rstatus", "string")
        return made
    use(*line.args)
    plan.omit(line.place, "a check expects one list of statuses (by default 200 to 399) and one text")
    return {}
