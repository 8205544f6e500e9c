"""Makes a running daemon of release 0.2.0 or 0.3.0 refuse a reload that adds the section `containers`.

Such a daemon imports this path when it first reads labels. If its package was replaced by then, an ImportError would
end the daemon, and the code in `balancer.config.labels` may not fit its other modules. This version never imports it.

Remove this folder with release 1.0.0. `balancer upgrade` from those releases does not need it.
"""

from balancer.daemon.reload_plan import NotUsableError  # type: ignore[import-not-found]  # loaded by those releases

raise NotUsableError(
    "containers: this daemon cannot begin to follow containers; the installed balancer was replaced while this daemon "
    "runs: `balancer upgrade` lets it take over"
)
