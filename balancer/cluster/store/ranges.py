"""Responses to range requests, with limit, filters and order.

Special cases are handled like in etcd (etcdserver/txn/range.go):

- `count` is the number of keys in the whole range, before filters and limit. `more` means that the limit removed keys.
- If a request has a sort target other than KEY, but no order, the order is ascending. In this case, the limit is
  applied before sorting.
- A filter for revisions, such as `min_mod_revision`, is off if it is 0.
- `keys_only` removes the values after sorting, so that a request can still sort by value.
"""

from collections.abc import Callable, Sequence

from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.requests import RangeRequest, SortOrder, SortTarget
from balancer.cluster.store.responses import KeyValue, RangeResponse, ResponseHeader
from balancer.cluster.store.sorted_keys import CHUNK

_SORT_KEYS: dict[SortTarget, Callable[[KeyValue], bytes | int]] = {
    SortTarget.KEY: lambda kv: kv.key,
    SortTarget.VERSION: lambda kv: kv.version,
    SortTarget.CREATE: lambda kv: kv.create_revision,
    SortTarget.MOD: lambda kv: kv.mod_revision,
    SortTarget.VALUE: lambda kv: kv.value,
}


def answer(space: KeySpace, request: RangeRequest, parts: Sequence[tuple[bytes, bytes]] = ()) -> RangeResponse:
    """Return the response to `request`, with the keys as they were at the requested revision.

    Without a requested revision, the response includes the changes of the running transaction. Raise CoordinationError
    if the revision is compacted or does not exist yet. If `parts` are given, in ascending order, they replace the range
    of the request.
    """
    parts = parts or ((request.key, request.range_end),)
    space.check_revision(request.revision)
    header = ResponseHeader(revision=space.reading_revision)
    if request.count_only:
        return RangeResponse(header, count=sum(space.count(*part, request.revision) for part in parts))
    filtered = _has_filter(request)
    # Read one key more than the limit, to see whether there are more keys.
    limit = request.limit + 1 if _stops_early(request) else 0
    found, count = space.select(*parts[0], request.revision, limit)
    for part in parts[1:]:
        further, further_count = space.select(*part, request.revision, limit)
        found = (found + further)[: limit or None]
        count += further_count
    if filtered:
        found = [kv for kv in found if _passes(request, kv)]
    if request.sort_order != SortOrder.NONE or request.sort_target != SortTarget.KEY:
        # The sort is stable in both directions: equal items stay in the order of their keys.
        found.sort(key=_SORT_KEYS[request.sort_target], reverse=request.sort_order == SortOrder.DESCEND)
    more = 0 < request.limit < len(found)
    if more:
        found = found[: request.limit]
    if request.keys_only:
        found = [_without_value(kv) for kv in found]
    return RangeResponse(header, tuple(found), more, count)


def keys_read(space: KeySpace, request: RangeRequest, added: int) -> int:
    """Return the highest number of keys that `answer` may visit. O(log n + n / CHUNK).

    `added` is the number of new keys that may be put before `answer` is called. They are included in the result. At the
    newest revision, `answer` only counts the keys that it need not read, at one step per chunk of keys. At an older
    revision, all keys of the range are visited.
    """
    if not request.range_end:
        return 1
    keys = space.breadth(request.key, request.range_end, past=request.revision > 0) + added
    if request.revision > 0 or not (request.count_only or _stops_early(request)):
        return keys
    return keys // CHUNK + 1 + (0 if request.count_only else min(keys, request.limit))


def _stops_early(request: RangeRequest) -> bool:
    """Whether reading can stop at the limit. This is the case if the keys need no filtering or sorting."""
    return request.limit > 0 and request.sort_order == SortOrder.NONE and not _has_filter(request)


def _has_filter(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _passes(request: RangeRequest, kv: KeyValue) -> bool:
    return (
        (not request.max_mod_revision or kv.mod_revision <= request.max_mod_revision)
        and (not request.min_mod_revision or kv.mod_revision >= request.min_mod_revision)
        and (not request.max_create_revision or kv.create_revision <= request.max_create_revision)
        and (not request.min_create_revision or kv.create_revision >= request.min_create_revision)
    )


def _without_value(kv: KeyValue) -> KeyValue:
    return KeyValue(kv.key, kv.create_revision, kv.mod_revision, kv.version, b"", kv.lease)
