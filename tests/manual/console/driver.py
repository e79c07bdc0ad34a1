"""The browser, and the console's recurring interactions. Elements are found by role and label."""

import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from urllib.parse import urlencode

from playwright.sync_api import APIResponse, Locator, Page, expect, sync_playwright
from shell import TIMEOUT

MARKUP = '<img src=x onerror=alert(1)> "Zoë" &amp; a/b?c#d%20'
# For names that allow no spaces, slashes or wildcards.
SHORT_MARKUP = "<img&amp;'ë\"%20?"
# JavaScript's numbers would round it.
BIG = str(2**53 + 1)


class Console:
    def __init__(self, page: Page, url: str, name: str, ports: dict[str, int]) -> None:
        self.page, self.url, self.name, self.ports = page, url, name, ports
        self.main, self.dialog = page.get_by_role("main"), page.get_by_role("dialog")
        self.problems = []
        # Other nodes and identity providers that the browser may visit.
        self.other_urls: tuple[str, ...] = ()
        page.on("pageerror", lambda error: self.problems.append(error.stack))
        page.on("console", self._check_log)
        page.on("request", self._check_request)

    def _check_log(self, message) -> None:
        """Violations of the content security policy are logged as errors. So are refusals, which tests provoke."""
        url = message.location["url"]
        if message.type == "error" and "/api/v1/" not in url and not url.endswith("/favicon.ico"):
            self.problems.append(message.text)

    def _check_request(self, request) -> None:
        """Catches other origins, a lost path prefix, and the image in MARKUP."""
        if not request.url.startswith((self.url, *self.other_urls, "blob:", "data:")) or request.url == f"{self.url}x":
            self.problems.append(f"requested {request.url}")

    def run(self, steps: list[Callable[[Console], None]]) -> None:
        for step in steps:
            print(f"step {step.__name__}")
            step(self)

    def visit(self, page: str, *texts: str, **params: str) -> None:
        self.page.goto(f"{self.url}#/{page}?{urlencode(params)}")
        self.page.evaluate("new Promise(requestAnimationFrame)")
        self.sees(*texts)

    def sees(self, *texts: str | re.Pattern) -> None:
        for text in texts:
            expect(self.main).to_contain_text(text)

    def button(self, name: str) -> Locator:
        return self.page.get_by_role("button", name=name, exact=True)

    def follow(self, name: str) -> None:
        self.main.get_by_role("link", name=name, exact=True).first.click()

    def row(self, text: str) -> Locator:
        return self.main.locator("tbody tr").filter(has_text=text)

    def figure(self, name: str) -> Locator:
        return self.main.locator("dt").filter(has_text=name).first.locator("+ dd")

    def inspect(self, text: str) -> Locator:
        self.row(text).first.click()
        return self.main.get_by_role("region", name=re.compile(r"Message \d"))

    def fill(self, fields: dict[str, str]) -> None:
        scope = self.dialog if self.dialog.count() else self.page
        for label, value in fields.items():
            field = scope.get_by_label(label, exact=True)
            if field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(label=value)
            else:
                field.fill(value)

    def begin(self, action: str, fields: dict[str, str] | None = None) -> None:
        self.button(action).click()
        expect(self.dialog).to_be_visible()
        self.fill(fields or {})

    def submit(self) -> None:
        self.dialog.locator("[type=submit]").click()

    def finish(self) -> None:
        self.submit()
        expect(self.dialog).to_be_hidden()

    def act(self, action: str, fields: dict[str, str] | None = None) -> None:
        self.begin(action, fields)
        self.finish()

    def confirm(self, action: str, name: str) -> None:
        self.act(action, {f"Type {name} to confirm": name})

    def create(self, noun: str, name: str, **fields: str) -> None:
        self.visit(f"{noun}s")
        self.act(f"Create {noun}", {"Name": name, **fields})
        expect(self.main.get_by_role("heading", level=1)).to_have_text(name)

    def get(self, path: str, **params: str | int) -> APIResponse:
        return self.page.request.get(f"{self.url}api/v1/{path}", params=params)

    def values(self, topic: str, **params: str | int) -> list[str]:
        """The values on one page of a topic's records."""
        response = self.get("messages", kind="topic", name=topic, **params)
        assert response.ok, response.text()
        return [item["value"]["text"] for item in response.json()["items"]]

    def post(self, path: str, **body: object) -> APIResponse:
        """Calls the API with the browser's cookies, without the page."""
        response = self.page.request.post(f"{self.url}api/v1/{path}", data=body, headers={"X-Mainstem-Console": "1"})
        assert response.ok, response.text()
        return response

    def download(self, control: Locator) -> bytes:
        with self.page.expect_download() as started:
            control.click()
        return started.value.path().read_bytes()

    def screenshot(self, name: str) -> None:
        if directory := os.environ.get("SCREENSHOTS"):
            expect(self.page.get_by_role("progressbar")).to_have_count(0)
            self.page.screenshot(path=f"{directory}/{self.name}-{name}.png")


@contextmanager
def launch(url: str, name: str, ports: dict[str, int] | None = None) -> Iterator[Console]:
    expect.set_options(timeout=TIMEOUT * 1000)
    with sync_playwright() as playwright:
        hosts = "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"
        flags = ["--disable-gpu", "--no-proxy-server", f"--host-resolver-rules={hosts}"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        context = browser.new_context(
            viewport={"width": 1440, "height": 900}, locale="en-US", timezone_id="Asia/Tokyo", reduced_motion="reduce"
        )
        context.set_default_timeout(TIMEOUT * 1000)
        console = Console(context.new_page(), url, name, ports or {})
        try:
            yield console
        except Exception:
            print(console.page.url, console.problems, console.page.inner_text("body")[:3000], sep="\n")
            raise
        assert not console.problems, console.problems
