"""Keeps generated requests from waiting, and from provoking the one 5xx that is correct."""

import schemathesis


@schemathesis.hook
def before_call(_context, case, _options):
    if not isinstance(case.query, dict):
        case.query = {}
    if case.method == "GET" and any(letter.isdigit() for letter in str(case.query.get("wait", "5s"))):
        case.query["wait"] = "0"
    # A request would time out with 504 if an earlier read had left a subscriber. Only NATS wildcards match `$`.
    if case.path == "/v1/nats/{subject}":
        if case.method == "GET":
            case.query.pop("keep", None)
        elif case.method == "PUT":
            case.path_parameters["subject"] = f"$nobody.{case.path_parameters['subject']}"
