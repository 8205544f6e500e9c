"""Logs, metrics and the access log.

`metrics` and `events` list all metrics and events. A worker keeps its metrics in a `registry` of `cells`. `access_line`
formats the usual lines of the access log, `line_formats` formats lines in other formats, and `access_logs` has the
files of the logs. `log_writer` writes all logs without waiting, and `standard_streams` uses it for standard error and
standard output. `request_record` describes the life of one request, and `spans` turns it into a trace.
"""
