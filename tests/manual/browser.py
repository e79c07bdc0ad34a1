"""Drives headless Chromium through the DevTools protocol on a pipe."""

import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

# Its sandbox does not start as root. No name resolves, so a page that needs the internet fails.
COMMAND = """exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-proxy-server \
    --disable-background-networking --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' \
    --user-data-dir="$0" --remote-debugging-pipe 3<&0 4>&1 >&2"""


class Page:
    def __init__(self, process: subprocess.Popen, url: str) -> None:
        self.errors = []
        self._process, self._session = process, {}
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", flatten=True, **target)
        self.call("Runtime.enable")
        self.call("Log.enable")
        self.call("Page.navigate", url=url)

    def call(self, method: str, **params: object) -> dict:
        self._process.stdin.write(json.dumps({"id": 1, "method": method, "params": params, **self._session}) + "\0")
        self._process.stdin.flush()
        while True:
            message = json.loads("".join(iter(lambda: self._process.stdout.read(1) or "\0", "\0")))
            if "id" in message:
                assert "result" in message, message
                return message["result"]
            details = message["params"]
            if "exceptionDetails" in details or details.get("entry", {}).get("level") == "error":
                self.errors.append(details)

    def evaluate(self, expression: str) -> object:
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def texts(self, selector: str) -> list[str]:
        return self.evaluate(f"[...document.querySelectorAll({json.dumps(selector)})].map(node => node.textContent)")


@contextmanager
def visit(url: str) -> Iterator[Page]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "encoding": "utf-8"}
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile,
        subprocess.Popen(["sh", "-c", COMMAND, profile], **pipes) as process,
    ):
        try:
            yield Page(process, url)
        finally:
            process.terminate()
