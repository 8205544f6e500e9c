"""Relates the paths by which two routes deliver the same path to their pool.

It follows `strip_prefix` and `replace_prefix`, a fixed `to` without a query, and a pattern that only replaces a prefix,
such as `/old/(.*)` or `/v[0-9]+/(.*)` with `/new/{1}`. Any other `to` hides its paths from the check.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from balancer.config.guarded_paths.pattern_examples import examples_of
from balancer.config.guarded_paths.probes import UNNAMED, below_prefix, normal
from balancer.config.model import Match, Rewrite
from balancer.config.schema.path_pattern import Groups, has_alternatives, matcher_of

_LITERAL: Final = r"(?:[\w/~-]|\\[./-])*"
_PREFIX_AND_REST: Final = re.compile(
    rf"(?:\(\?[is]+\))?\^?(?P<prefix>{_LITERAL}?)(?:/?\??|\((?:\?:)?/\|\$\))"
    r"(?:\((?:\?P?<\w+>)?/?\.[*+]\)\??|\(\?:/\((?:\?P?<\w+>)?\.[*+]\)\)\?)\$?"
)
_IN_SEGMENT: Final = r"(?:[\w~+*?-]|\\[dw.-]|\{[\d,]+\}|\[\^/\]|\[(?:\w-\w|\w|\\[dw.-]|\.)+-?\])"
_SEGMENTS_AND_REST: Final = re.compile(
    rf"\^?(?P<prefix>(?:/(?![*+?{{])(?:{_IN_SEGMENT}|\((?:\?:|\?P?<\w+>)?(?:{_IN_SEGMENT}|\|)++\))++)+)"
    r"(?:(?:/|\((?:\?:)?/\|\$\))\((?:\?P?<\w+>)?\.[*+]\)|\((?:\?P?<\w+>)?/\.[*+]\)\??)\$?"
)
_NEW_PREFIX: Final = re.compile(r"(?P<prefix>[^{}?]*?)/?\{(?P<group>\w+)\}(?:\?.*)?")
_PATTERN_BEGINNING: Final = re.compile(rf"(?P<flags>\(\?[is]+\))?\^?(?P<literal>{_LITERAL})(?![*+?{{])(?P<rest>.*)")


class Move(NamedTuple):
    """A path below `old` becomes the same path below `new`. Neither ends with a slash.

    If the move `is_fixed`, each such path becomes `new` itself. Paths that `kept_out` accepts take another move.
    """

    old: str = ""
    new: str = ""
    is_fixed: bool = False
    kept_out: tuple[Match, ...] = ()
    examples: tuple[str, ...] = ()  # of the paths that the pattern of a fixed move accepts
    old_pattern: str = ""  # `old` is only one example of this

    def target(self, path: str) -> str | None:
        rest = _rest(self.old, path)
        if rest is None or any(_is_in(part, path) for part in self.kept_out):
            return None
        return self.new if self.is_fixed else self.new + rest or "/"

    def source(self, target: str) -> str | None:
        """Return the path that becomes `target`. A fixed move has many, so it gives None."""
        rest = None if self.is_fixed else _rest(self.new, target)
        return None if rest is None else self.old + rest or "/"

    def beginnings(self, own: set[str]) -> set[str]:
        """Return how the targets begin, for paths that begin with one of `own`."""
        fitting = (each for each in own if each.startswith(self.old) or self.old.startswith(each))
        return {self.new + ("" if self.is_fixed else each[len(self.old) :]) for each in fitting}

    @property
    def keeps_path(self) -> bool:
        return self.old == self.new and not self.is_fixed

    @property
    def condition(self) -> Match:
        return Match(path_prefix=self.old or None, none=self.kept_out)


def moves_of(rewrite: Rewrite | None) -> list[Move]:
    if rewrite is None:
        return [Move()]
    old, new = (normal(each).rstrip("/") for each in (rewrite.strip_prefix, rewrite.replace_prefix))
    if rewrite.to is None:
        return [Move(old, new), *([Move(kept_out=(Match(path_prefix=old),))] if old else [])]
    if rewrite.strip_prefix and rewrite.regex is not None:  # follow the paths that the pattern leaves alone
        pattern = _moved_pattern(rewrite.regex, Move(new, old))
        return [] if pattern is None else [Move(old, new, kept_out=(Match(path_regex=pattern),))]
    moves = list(_by_pattern(rewrite.regex, rewrite.to))
    if rewrite.regex is not None and not rewrite.must_match:
        moves.append(Move(kept_out=(Match(path_regex=rewrite.regex),)))
    return moves


def _by_pattern(regex: str | None, to: str) -> Iterator[Move]:
    if "{" not in to and "?" not in to.removesuffix("?"):
        others = () if regex is None else (Match(none=(Match(path_regex=regex),)),)
        yield Move(
            new=normal(to.removesuffix("?")),
            is_fixed=True,
            kept_out=others,
            examples=examples_of(regex) if regex else (),
        )
    elif (old := _PREFIX_AND_REST.fullmatch(regex or "")) and (new := _NEW_PREFIX.fullmatch(to)):
        yield Move(old["prefix"].replace("\\", ""), normal(new["prefix"]))
    elif (old := _SEGMENTS_AND_REST.fullmatch(regex or "")) and (new := _NEW_PREFIX.fullmatch(to)):
        # Earlier routes often take the first versions.
        examples = (each.replace("1", digit) for each in examples_of(old["prefix"]) for digit in "129")
        for example in dict.fromkeys(examples):
            rest = Groups(regex).capture(f"{example}/{UNNAMED}".encode()).get(new["group"], b"")
            if rest.lstrip(b"/") == UNNAMED.encode():
                yield Move(example, normal(new["prefix"]), old_pattern=re.sub(r"\(\?P?<\w+>", "(", old["prefix"]))


def _rest(prefix: str, path: str) -> str | None:
    return path[len(prefix) :] if not prefix or below_prefix(prefix, path) else None


def _is_in(part: Match, path: str) -> bool:
    if part.none:
        return not _is_in(part.none[0], path)
    if part.path_regex is not None:
        return matcher_of(part.path_regex).matches(path.encode())
    return below_prefix(part.path_prefix or "/", path)


def as_requested(match: Match, own: Move, other: Move, example: str) -> Match:
    """Return the condition for the requests that `other` delivers to where `own` delivers those of `match`.

    `example` is the path of one such request. In doubt, the result accepts more.
    """
    requests = _as_requested(match, own, other, example)
    return _for_all_prefixes(requests, other) if other.old_pattern else requests


def _for_all_prefixes(match: Match, move: Move) -> Match:
    """Replace `move.old` by its pattern in all paths of `match`."""
    pattern = None
    if match.path_regex is not None:
        pattern = match.path_regex.replace(re.escape(move.old), move.old_pattern, 1)
    elif (path := match.path or match.path_prefix) is not None:
        pattern = move.old_pattern + re.escape(path.removeprefix(move.old).removesuffix("*"))
        if not match.path:
            pattern += ".*" if path.endswith(("*", "/")) else "(/.*)?"
    groups = tuple(tuple(_for_all_prefixes(part, move) for part in group) for group in match.any)
    none = tuple(_for_all_prefixes(part, move) for part in match.none)
    return replace(match, path=None, path_prefix=None, path_regex=pattern, any=groups, none=none)


def _as_requested(match: Match, own: Move, other: Move, example: str) -> Match:
    if other.is_fixed:
        return other.condition
    if own.is_fixed:
        return Match(any=(_exactly(example),))
    if _rest(other.new, own.new) is None:  # `other` has the longer new prefix
        move = Move(own.old + other.new[len(own.new) :], other.old)
    else:
        move = Move(own.old, other.old + own.new[len(other.new) :])
    moved = _moved(replace(match, none=(*match.none, *own.kept_out)), move, is_negated=False)
    return Match(path_prefix=move.new or None, any=() if moved is None else ((moved,),), none=other.kept_out)


def _moved(match: Match, move: Move, *, is_negated: bool) -> Match | None:
    """Return None if `match` accepts no path below `move.old`."""
    tests = {key: text for key in ("path", "path_prefix", "path_regex") if (text := getattr(match, key)) is not None}
    groups = [_moved_test(key, text, move, is_negated=is_negated) for key, text in tests.items()]
    groups += [tuple(filter(None, (_moved(part, move, is_negated=is_negated) for part in each))) for each in match.any]
    if not all(groups):
        return None
    none = tuple(filter(None, (_moved(part, move, is_negated=not is_negated) for part in match.none)))
    return replace(match, path=None, path_prefix=None, path_regex=None, any=tuple(groups), none=none)


def _moved_test(key: str, text: str, move: Move, *, is_negated: bool) -> tuple[Match, ...]:
    """Return alternatives. A last slash makes no difference, except in an exception."""
    if key == "path_regex":
        pattern = _moved_pattern(text, move)
        if pattern is None:
            return () if is_negated else (Match(),)
        return (Match(path_regex=pattern),)
    if key == "path_prefix" and (text == "/" or below_prefix(normal(text), f"{move.old}/")):
        return (Match(),)
    path = move.target(normal(text))
    if path is None:
        return ()
    own = Match(path=path) if key == "path" else Match(path_prefix=path)
    return (own,) if is_negated or path.endswith("*") else (own, *_exactly(path))


def _exactly(path: str) -> tuple[Match, ...]:
    bare = path.removesuffix("/")
    return Match(path=bare or "/"), Match(path=f"{bare}/")


def _moved_pattern(pattern: str, move: Move) -> str | None:
    if move.old == move.new:
        return pattern
    parts = _PATTERN_BEGINNING.fullmatch(pattern)
    if parts is None:
        return None
    flags, new = parts["flags"] or "", re.escape(move.new)
    if not move.old:
        return f"{new}(?:{re.sub(r'(^|[(|)])\^', r'\1', pattern)})"
    if has_alternatives(pattern):
        return None
    literal = parts["literal"].replace("\\", "")
    if literal.startswith(move.old):
        return f"{flags}{new}{re.escape(literal[len(move.old) :])}{parts['rest']}"
    if move.old.startswith(literal) and parts["rest"].startswith(".*"):
        return f"{flags}{new}{parts['rest']}"
    return None
