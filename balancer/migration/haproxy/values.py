"""Translates HAProxy's texts with values of the request, such as `https://%[hdr(host)]%[path]` (manual, 8.2.4).

Invariant: a value counts as unknown if one of its arguments or converters has no counterpart.
"""

import re
from typing import Final

from balancer.config.checks.foreign_variables import translated, with_optional_query
from balancer.config.model.value_names import PLACEHOLDER
from balancer.migration.names import unique
from balancer.migration.plan import Plan

VALUE: Final = re.compile(r"%%|%(?:\{[^}]*\})?(?:\[(?P<sample>[^]]*)\]|(?P<short>[A-Za-z]{1,3})(?!\w))")
"""A value of the request, with a long name such as `%[path]`, or a short one such as `%ci`."""
_SAMPLE: Final = re.compile(r"([\w.-]+(?:\([^),]*\))?)((?:,.*)?)")
_CHANGED: Final = re.compile(r"(.*),regsub\(([^,]*),([^,)]*)(?:,([a-z]*))?\)")
"""A value of the request with the converter `regsub`, which replaces a part of the value."""
_LAST_HOP: Final = re.compile(r"(?i)(?:req\.)?hdr(?:_ip)?\(x-forwarded-for(?:,-1)?\)")
"""The last address of the list. Clients can forge the earlier ones, which `{header.X-Forwarded-For}` includes."""
OF_HOST: Final = re.compile(r"(?:,(?:lower|host_only|field\(1,:\)))+")
"""Converters that make a host as `{host}` is: in lower case, and without its port."""
_SHORT: Final = {
    "ci": "{client}",
    "ID": "{request_id}",
    "fp": "{port}",
    "HM": "{method}",
    "HU": "{target}",
    "HQ": "{query}",
}


def placeholder(sample: str) -> str:
    """Return our placeholder for a sample such as `req.hdr(host),lower`, or "" if there is none."""
    found = _SAMPLE.fullmatch(sample)
    made, unknown = translated(f"%[{found[1]}]") if found is not None else ("", [sample])
    if found is None or unknown or not made.startswith("{"):
        return ""
    if made.lower() in ("{header.host}", "{host}") and OF_HOST.fullmatch(found[2]):
        return "{host}"
    if made.startswith("{raw_query.") and found[2] == ",url_dec":
        return made.replace("raw_", "", 1)
    return made if not found[2] or (made, found[2]) == ("{tls.serial}", ",hex") else ""


def converted(text: str, plan: Plan) -> tuple[str, list[str]]:
    """Return `text` with our values of the request, and the values that have no counterpart."""
    unknown: list[str] = []

    def ours(found: re.Match[str]) -> str:
        if found[0] == "%%":
            return "%"
        sample = found["sample"]
        made = _SHORT.get(found["short"], "") if sample is None else _value(sample, plan)
        if not made:
            unknown.append(found[0])
        elif found[0].startswith("%{"):
            plan.remark("Flags such as `%{+Q}` are left out. Header fields get such values without quotes.")
        return made or found[0]

    literal = PLACEHOLDER.sub(lambda found: found[0] if found["literal"] else f"{{{found[0]}}}", text)
    return with_optional_query(VALUE.sub(ours, literal)), unknown


def _value(sample: str, plan: Plan) -> str:
    if _LAST_HOP.fullmatch(sample):
        table = {"of": "{header.X-Forwarded-For}", "values_regex": {r"(?:.*,)?\s*(?P<last>[^,]*)": "{last}"}}
        plan.maps["last_forwarded_for"] = table
        return "{map.last_forwarded_for}"
    return placeholder(sample) or _table(sample, plan)


def _table(sample: str, plan: Plan) -> str:
    """Return the placeholder of a lookup table that does the same as `regsub`, or "" if there is none."""
    found = _CHANGED.fullmatch(sample)
    if found is None:
        return ""
    value, pattern, flags = re.sub(r"(?i)\{header\.host\}", "{host}", placeholder(found[1])), found[2], found[4] or ""
    if not value or flags.strip("i") or "\\" in found[3]:
        return ""
    pattern = pattern[1:] if pattern.startswith("^") else f"(?P<before>.*?){pattern}"
    pattern = f"{'(?i)' * ('i' in flags)}{pattern}(?P<after>.*)"
    new = f"{{before}}{found[3]}{{after}}" if "<before>" in pattern else f"{found[3]}{{after}}"
    made = {"of": value, "values_regex": {pattern: new}, "default": value}
    words = re.sub(r"\W+", "_", value).strip("_")
    name = unique(f"changed_{words}", {name for name, other in plan.maps.items() if other != made})
    plan.maps[name] = made
    return f"{{map.{name}}}"
