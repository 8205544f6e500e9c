"""Requests for PHP scripts: they go to a pool that speaks FastCGI, together with the path of the script.

The request line keeps the target that the client sent, because PHP applications read it. The script is in *pseudo
fields* of the head for the backend, such as `:script: /wp-admin/index.php`. A client cannot send a field whose name
begins with a colon, because the parser refuses it.
"""

from typing import TYPE_CHECKING

from balancer.proxy.files.disk.file_lookup import Script
from balancer.routing.edits import RouteEdits

if TYPE_CHECKING:
    from balancer.proxy.plans.snapshot import RoutePlan


def with_script(edits: "RouteEdits | RoutePlan", root: bytes, script: Script) -> RouteEdits:
    """Return the header changes of a route, followed by the pseudo fields for a script."""
    of_route = edits.edit_request
    fields = b"\r\n:script: " + script.path + b"\r\n:root: " + root
    if script.path_info:
        fields += b"\r\n:path-info: " + script.path_info

    def apply(lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
        if of_route is not None:
            lines, ours = of_route(lines, ours)
        return lines, ours + fields

    made = RouteEdits(apply, edits.edit_response, edits.edit_error)
    made.varying = edits.varying  # the changes for the response may still need values of the request
    return made
