"""Reads a node's metrics over HTTP."""

import base64
import urllib.error
import urllib.request
from collections import Counter

from prometheus_client.parser import text_string_to_metric_families


def http(servers, path, body=None, *, user=None):
    """Return the status and the body of a response."""
    headers = {"Content-Type": "application/json"}
    if user:
        headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:secret".encode()).decode()
    request = urllib.request.Request(f"http://{servers.servers[0]}{path}", body, headers)
    try:
        response = urllib.request.urlopen(request, timeout=30)
    except urllib.error.HTTPError as refusal:
        response = refusal
    with response:
        return response.status, response.read().decode()


def samples(servers, name, *labels, path="/metrics"):
    """Return the values of a metric, summed by these labels."""
    _, page = http(servers, path, user=getattr(servers, "user", None))
    found = Counter()
    for family in text_string_to_metric_families("\n".join(line for line in page.splitlines() if name in line)):
        for each in family.samples:
            if each.name == name:
                key = tuple(each.labels[label] for label in labels)
                found[key[0] if len(key) == 1 else key] += each.value
    return found
