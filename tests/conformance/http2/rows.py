"""The rules for HTTP/2 that the suite checks, in the form of `tests.conformance.rows`.

4.5 is about frames, streams and settings, 4.6 about requests, responses and their translation, and 4.7 about header
compression.
"""

FRAMES = (
    ("9113-3.4-preface", "The first bytes of a connection", "GOAWAY if the preface or SETTINGS is missing"),
    ("9113-4.1-frame", "Unknown frames and flags", "ignores them, except between the frames of a head"),
    ("9113-4.2-size", "Frames that are too long, or have the wrong length", "GOAWAY with FRAME_SIZE_ERROR"),
    ("9113-4.3-block", "Heads in several frames", "joins them; GOAWAY if another frame comes between them"),
    (
        "9113-5.1-states",
        "Frames that a stream does not allow in its state",
        "GOAWAY; ignores frames that the client may have sent before it knew",
    ),
    (
        "9113-5.1.1-numbers",
        "Numbers of streams",
        "GOAWAY for even numbers, lower numbers, and 0 where it is not allowed",
    ),
    (
        "9113-5.1.2-concurrency",
        "More streams than `max_streams`",
        "RST_STREAM with REFUSED_STREAM; GOAWAY if the client knew the limit",
    ),
    ("9113-5.3-priority", "Priorities", "ignores those of RFC 7540; uses those of RFC 9218"),
    ("9113-6.1-padding", "Padding", "removes it; GOAWAY if it is longer than the frame"),
    ("9113-6.5-settings", "SETTINGS", "confirms them; GOAWAY for invalid values"),
    ("9113-6.7-ping", "PING", "answers it"),
    ("9113-6.8-goaway", "GOAWAY from a client", "answers the requests under way, then closes"),
    ("9113-6.9-window", "Flow control", "never sends more than allowed; FLOW_CONTROL_ERROR if a window gets too large"),
    ("9113-8.4-push", "PUSH_PROMISE from a client", "GOAWAY"),
)

MESSAGES = (
    ("9113-8.1-message", "Malformed requests", "RST_STREAM with PROTOCOL_ERROR; other streams continue"),
    ("9113-8.1-trailers", "Trailer fields", "forwards them as in HTTP/1.1; RST_STREAM if they are invalid"),
    (
        "9113-8.1.1-length",
        "Content-Length and the length of the content",
        "RST_STREAM if they differ; content without a length is sent in chunks",
    ),
    ("9113-8.2.1-names", "Special characters and capitals in field names", "RST_STREAM"),
    (
        "9113-8.2.1-values",
        "Special characters in field values",
        "RST_STREAM for control characters; removes spaces and tabs at the ends",
    ),
    (
        "9113-8.2.2-connection",
        "Connection, Transfer-Encoding and other fields of HTTP/1.1 connections",
        "RST_STREAM; allows only `te: trailers`",
    ),
    ("9113-8.2.3-cookies", "Several cookie fields", "joins them"),
    ("9113-8.3-pseudo", "Pseudo-fields that are missing, repeated, unknown or late", "RST_STREAM"),
    (
        "9113-8.3.1-authority",
        "`:authority` and Host",
        "RST_STREAM or 400 if they are invalid; 400 if they differ; the backend gets one Host",
    ),
    ("method", "`:method`", "RST_STREAM if it is no method; 405 or 501 if it is not supported"),
    ("path", "`:path`", "RST_STREAM or 400 if it is no path; otherwise the same rules as in HTTP/1.1"),
    ("scheme", "`:scheme`", "400 for schemes other than http and https"),
    ("9113-8.5-connect", "CONNECT", "405; RST_STREAM if it is malformed"),
    (
        "9113-8.3.2-response",
        "Responses of HTTP/1.1 backends",
        "removes fields of the connection, and writes names in lower case",
    ),
    ("interim", "1xx responses", "forwards them"),
    ("broken-response", "Invalid and incomplete responses", "502, or RST_STREAM after the head was sent"),
    (
        "early-response",
        "A final response before the request is complete",
        "forwards it; RST_STREAM with NO_ERROR if the client sends much more",
    ),
    ("limits", "Limits on heads and bodies", "413, 414 or 431; other streams continue"),
)

COMPRESSION = (
    (
        "7541-2.3-tables",
        "Entries of the tables",
        "keeps the table also for refused requests; GOAWAY if there is no entry",
    ),
    ("7541-4.2-size", "The size of the dynamic table", "GOAWAY if it is above the limit, or changed after a field"),
    ("7541-5.1-number", "Numbers that are too large or incomplete", "GOAWAY with COMPRESSION_ERROR"),
    (
        "7541-5.2-string",
        "Strings that are incomplete, or whose Huffman code is invalid",
        "GOAWAY with COMPRESSION_ERROR",
    ),
    ("7541-6-forms", "Forms of fields", "reads all of them; GOAWAY for index 0"),
)
