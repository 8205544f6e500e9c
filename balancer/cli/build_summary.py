"""Describes the compiled parts of an installation, without loading them as `admin.compiled_parts` does."""


def in_words(parts: dict[str, bool]) -> str:
    """Return a short text for `balancer --version`, for example `interpreted, without http2`."""
    form = "compiled" if parts.get("data_path") else "interpreted"
    missing = [name for name, used in parts.items() if not used and name != "data_path"]
    return f"{form}, without {', '.join(missing)}" if missing else form
