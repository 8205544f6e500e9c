"""The schema of pages for errors."""

import re
from typing import Annotated, Any, ClassVar

from pydantic import ConfigDict, GetJsonSchemaHandler, ValidationError, model_validator
from pydantic_core import CoreSchema, InitErrorDetails

from balancer.config.model.errors import BUILT_IN, EXTENSIONS
from balancer.config.schema import fields
from balancer.config.schema.base import Base, OneOrMany, key
from balancer.config.schema.fields import ContentKind, of
from balancer.config.schema.scalars import is_off, is_on, shown

_STATUSES = re.compile(r"[45](?:[0-9]{2}|xx)", re.ASCII | re.IGNORECASE)
_LIKE_A_STATUS = re.compile(r"[0-9][0-9xX*?, -]*", re.ASCII)


def error_statuses(text: str) -> str:
    """Parse the status of an error, such as `404`, or a class of them, such as `5xx`."""
    if _STATUSES.fullmatch(text):
        return text.lower()
    if re.fullmatch(r"[0-9]{3}", text, re.ASCII):
        raise ValueError(f"{shown(text)} is not the status of an error; errors have 400 to 599")
    raise ValueError(f"{shown(text)} is not a status or a class; write one status such as 502, or all of them as 5xx")


def _page(text: str) -> str | None:
    if is_off(text):
        return None
    if is_on(text):
        return BUILT_IN
    if not text.lower().endswith(EXTENSIONS):
        known = ", ".join(EXTENSIONS)
        raise ValueError(f"{shown(text)} does not end like a page; write on, or a file that ends in one of {known}")
    return fields.file_path(text)


def _replaced(text: str) -> str:
    if is_off(text):
        return "off"
    return "on" if is_on(text) else error_statuses(text)


_FORM: dict[str, Any] = {"type": ["string", "boolean"]}
Page = Annotated[str | None, ContentKind("path, cluster:NAME, on or off", _page, _FORM)]


class ErrorPages(Base):
    """Error pages that replace the default text, such as `502 Bad Gateway` ([how](../how-to/files.md#error-pages)).
    Set one
    page for all errors, or write a mapping from a status (`404`) or a class (`5xx`) to a page. A page is a file, or
    `on` for the built-in page.
    """

    model_config = ConfigDict(extra="allow")
    short: ClassVar[str] = "other"
    __pydantic_extra__: dict[str, Page]

    other: Page = key(
        "off",
        description="Page for errors that have no page of their own. off: these clients get the status in words.",
    )
    backend_errors: Annotated[list[Annotated[str, of("status or class", _replaced)]], OneOrMany()] = key(
        "off",
        description="Errors of backends that are replaced as well: statuses such as 503, classes such as 5xx, or on "
        "for all errors that have a page. off: an application often explains its errors, and programs read that.",
    )

    @model_validator(mode="before")
    @classmethod
    def _check_statuses(cls, value: Any) -> Any:
        """Check the keys that are statuses. All other unknown keys are errors, as in every section."""
        wrong: list[InitErrorDetails] = []
        for name in value if isinstance(value, dict) else ():
            if name in cls.model_fields:
                continue
            if not _LIKE_A_STATUS.fullmatch(name):
                wrong.append({"type": "extra_forbidden", "loc": (name,), "input": value[name]})
                continue
            try:
                error_statuses(name)
            except ValueError as error:
                wrong.append({"type": "value_error", "loc": (name, "[key]"), "input": name, "ctx": {"error": error}})
        if wrong:
            raise ValidationError.from_exception_data(cls.__name__, wrong)
        return value

    @property
    def pages(self) -> dict[str, str | None]:
        """The page for each status, class and `other`. None means that there is no page."""
        return {**{name.lower(): page for name, page in (self.model_extra or {}).items()}, "other": self.other}

    @property
    def replaced(self) -> tuple[str, ...]:
        """If a backend answers with one of these statuses or classes, the client gets an error page instead."""
        chosen = [("4xx", "5xx") if one == "on" else (one,) for one in self.backend_errors if one != "off"]
        return tuple(dict.fromkeys(status for group in chosen for status in group))

    @classmethod
    def __get_pydantic_json_schema__(cls, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        made = super().__get_pydantic_json_schema__(schema, handler)
        mapping = handler.resolve_ref_schema(made)["anyOf"][1]
        mapping["patternProperties"] = {"^[45]([0-9]{2}|xx|XX)$": mapping["additionalProperties"]}
        mapping["additionalProperties"] = False
        return made
