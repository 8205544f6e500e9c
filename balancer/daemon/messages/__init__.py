"""What a supervisor exchanges with its workers (`worker`), and with its successor in an upgrade (`takeover`)."""
