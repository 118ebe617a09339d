"""Writes a label of the pod's machine as the node's rack. The downward API has no labels of machines."""

import json
import os
import ssl
import sys
from http.client import HTTPSConnection
from pathlib import Path

machine, label = os.environ["MACHINE"], os.environ["LABEL"]
context = ssl.create_default_context(cafile="/api/ca.crt")
context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the CAs of older clusters lack extensions that Python 3.13 demands
api = HTTPSConnection(
    os.environ["KUBERNETES_SERVICE_HOST"],
    int(os.environ["KUBERNETES_SERVICE_PORT"]),
    context=context,
    timeout=30,
)
api.request("GET", f"/api/v1/nodes/{machine}", headers={"Authorization": f"Bearer {Path('/api/token').read_text()}"})
response = api.getresponse()
if response.status != 200:
    sys.exit(f"The labels of {machine} cannot be read: {response.read().decode()}")
rack = json.load(response)["metadata"].get("labels", {}).get(label)
if not rack:
    sys.exit(f"{machine} has no label {label}. Add it, or change the chart's racks.label.")
Path("/rack/ottla.toml").write_text(f"rack = {json.dumps(rack)}\n")
