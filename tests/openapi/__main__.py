"""Runs schemathesis against the gateway of a new broker.

    PYTHONPATH=benches python tests/openapi MAINSTEM [SCHEMATHESIS OPTION...]

Fails on any 5xx, and on a response that contradicts the OpenAPI document.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.request import Request, urlopen

from cross import serve

CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
# What the document's examples name, so that requests get past "not found".
RESOURCES = {
    "nats/$JS.API.STREAM.CREATE.orders": {"name": "orders", "subjects": ["orders.>"]},
    "amqp/queues/jobs": {},
    "mqtt/sessions/device-1": {},
}

with serve(Path(sys.argv[1]).resolve()) as addresses, tempfile.TemporaryDirectory() as directory:
    base = f"http://{addresses['http']}"
    for path, body in RESOURCES.items():
        urlopen(Request(f"{base}/v1/{path}", json.dumps(body).encode(), method="PUT"), timeout=60).close()
    command = [str(Path(sys.executable).with_name("schemathesis")), "run", f"{base}/openapi.json", f"--checks={CHECKS}"]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).resolve().parent), "SCHEMATHESIS_HOOKS": "hooks"}
    sys.exit(subprocess.call([*command, *sys.argv[2:]], cwd=directory, env=environment, timeout=3600))
