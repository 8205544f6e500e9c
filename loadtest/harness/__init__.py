"""What the measurements share: processes, the origin, the proxies, loads and statistics. It imports none of them."""
