"""Reads and writes HTTP/1.1 heads and bodies. Nothing here does I/O.

- `request`, `request_fields`, `response` and `target` decide which heads are valid.
- `repair` writes sloppy heads anew, before these modules read them again.
- `plain_heads` parses usual heads in C. `tests/support/samples/plain_heads_twins.py` specifies this code.
- `framing` decides where a body ends.
- `forwarding` decides which fields are passed on. `field_lines` finds and removes fields by name.
- `client_view`, `client_fields`, `host_fields` and `proxy_fields` find the address of a client behind other proxies.
- `trusted_proxies`, `ip_numbers` and `mapped_addresses` read addresses.
- `network_sets`, `network_table` and `network_text` hold and read lists of networks.
- `dates` and `accept_encoding` read the values of fields.
- `conditions` and `ranges` answer conditional requests and requests for parts.
- `loop_mark` detects loops, and `ntlm` the logins that need HTTP/1.1.
"""
