"""Follows the walk-through of docs/secure/oidc.md, then logs in with stock clients and with Chromium.

KEYCLOAK is the directory where `make test-keycloak` installs Keycloak's archive and a JDK.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pages
import shell
from console.driver import launch
from playwright.sync_api import expect

TOKEN_URL = "http://127.0.0.1:8180/realms/corp/protocol/openid-connect/token"
PORTS = {"nats": 4222, "mqtt": 1883, "amqp": 5672, "stomp": 61613, "kafka": 9092}
PORTS |= {"http": 8090, "rest": 8082, "registry": 8081, "console": 9080, "management": 15672}


def walk_through() -> None:
    installed = Path(os.environ["KEYCLOAK"])
    archive = installed / "keycloak-quarkus-dist.tar.gz"
    subprocess.run(
        ["tar", "--extract", "--file", archive, "--one-top-level=keycloak", "--strip-components=1"], check=True
    )
    os.environ["PATH"] = f"{Path.cwd()}/keycloak/bin:{installed}/java/bin:{os.environ['PATH']}"
    # Java ignores HOME, and kcadm.sh would keep its session in the real one.
    os.environ["KC_OPTS"] = f"-Duser.home={Path.cwd()}"
    os.environ["MAINSTEM_MANAGEMENT_ENABLED"] = "true"
    # Keycloak's first start takes a minute of CPU time.
    shell.TIMEOUT = 600
    pages.run("docs/secure/oidc.md", then=_log_in)


def _log_in() -> None:
    program = shell.ROOT / "tests/clients/python/tokens.py"
    subprocess.run([sys.executable, "-B", program, TOKEN_URL, "shop", "shop-secret", json.dumps(PORTS)], check=True)
    with launch("http://127.0.0.1:9080/", "keycloak") as console:
        page = console.page
        page.goto(console.url)
        console.button("Log in with corp").click()
        page.locator("#username").fill("ann")
        page.locator("#password").fill("ann-password")
        page.locator("#kc-login").click()
        expect(page.locator("footer")).to_contain_text("corp:ann")
        expect(page.locator("footer")).to_contain_text("administrator")
        console.problems[:] = [problem for problem in console.problems if "127.0.0.1:8180" not in problem]
