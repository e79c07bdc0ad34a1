"""What all checks share."""

import json
import sys
from collections.abc import Callable

import nats.js.errors

PATIENCE_S = 10


def expect(condition, message):
    if not condition:
        raise AssertionError(message)


def expect_equal(got, wanted, what):
    expect(got == wanted, f"{what}: {got!r:.200}, not {wanted!r:.200}")


async def flush(client):
    """nats.py writes its PING ahead of buffered commands, so only a second one confirms them."""
    for _ in range(2):
        await client.flush(timeout=PATIENCE_S)


async def expect_error(err_code, call):
    """The call is refused with this `err_code`."""
    try:
        await call
    except nats.js.errors.APIError as problem:
        expect_equal(problem.err_code, err_code, "err_code")
        return
    raise AssertionError(f"was not refused with {err_code}")


def report(client: str, checks: list[Callable[[], None]]) -> None:
    """Runs the checks, says what came of them, and ends."""
    passed, failed = [], {}
    for check in checks:
        try:
            check()
            passed.append(check.__name__)
        except Exception as problem:  # every failure belongs in the report
            failed[check.__name__] = repr(problem)
    print(json.dumps({"client": client, "passed": passed, "failed": failed}))
    sys.exit(1 if failed else 0)
