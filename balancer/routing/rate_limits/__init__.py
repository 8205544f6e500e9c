"""Rate limits: decides whether a request may pass. Pure: no I/O, no clock."""
