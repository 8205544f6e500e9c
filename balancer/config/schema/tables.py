"""The schema of lookup tables, which turn one value of a request into another."""

from urllib.parse import quote

from balancer.config import model
from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Text


class LookupTable(Base):
    """A table. In texts, `{map.NAME}` is replaced by the result that the table has for the request."""

    of: Text = key(
        description="Text with values of the request. Its result is looked up in `values`, and then in `values_regex`.",
        example='"{header.User-Agent}"',
    )
    values: dict[Text, Text] = key(
        dict,
        description="The results for known texts. Upper and lower case do not matter. *.example.com matches all names "
        "below example.com; the longest such name counts. Results can contain values of the request. Empty: none.",
    )
    values_regex: dict[Text, Text] = key(
        dict,
        description="The results for regular expressions (RE2 syntax) that match the whole text. The first one in the "
        "order of the file counts. Results can also contain the groups of the expression, such as {1}. At most "
        "10,000. Those that begin alike are tested one after the other, so join them, as in .*(bot|spider).* "
        "Texts of more than 8 KiB match none. Empty: none.",
    )
    default: Text = key(
        "", description="The result for all other texts. It can contain values of the request. Empty: nothing."
    )


_PATH = "{path}"
# `quote` leaves these characters as they are, and also letters, digits and -._~.
_IN_PATHS = "!\"#$%&'()*+,/:;<=>?@[\\]^`{|}"


def plain_table(table: LookupTable) -> model.LookupTable:
    exact: dict[str, str] = {}
    below: dict[str, str] = {}
    for text, result in table.values.items():
        key = normal_key(text, table.of)
        if key.startswith("*."):
            below[key.removeprefix("*.")] = result
        else:
            exact[key] = result
    return model.LookupTable(
        of=table.of, values=exact, below=below, patterns=tuple(table.values_regex.items()), default=table.default
    )


def normal_key(text: str, of: str) -> str:
    """Normalise a key for the comparison with the table's input `of`. A path such as `/café` is percent-encoded."""
    return (quote(text, safe=_IN_PATHS) if of == _PATH else text).lower()
