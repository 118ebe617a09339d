"""Reads the audit log."""

import json

from ottla.client import sync


def lines(client: sync.Client, last: str) -> list[tuple[str, ...]]:
    """Return the log up to the first line with this resource."""
    found = []
    with client.consumer("__audit") as consumer:
        for record in consumer:
            line = json.loads(record.value)
            names = ("user", "port", "outcome", "operation", "resource", "detail")
            found.append(tuple(str(line.get(name, "")).removeprefix("User:") for name in names))
            if line["resource"] == last:
                return found
    raise AssertionError
