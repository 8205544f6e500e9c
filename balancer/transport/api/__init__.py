"""The small HTTP/1.1 server and client of the admin API and the coordination API. Start with `http_server`."""
