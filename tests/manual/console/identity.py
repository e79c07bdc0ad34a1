"""Single sign-on through npm's oidc-provider, and the pages for users, roles, accounts and quotas."""

import re
import socket
import time
from urllib.parse import urljoin

from playwright.sync_api import expect

from .changes import delete
from .driver import MARKUP, Console

# Each user's roles at the provider. `app` has no admin role, and the broker does not know `unknown`.
PROVIDER_USERS = {"ann": ["admin"], "bob": ["app"], "eve": ["unknown"]}
CONFIG = """
auth:
  users: [{name: sys, password: sys, account: $SYS}]
  roles: [{name: admin, admin_role: administrator}, {name: app}]
  issuers:
    - {name: corp, url: "URL", audiences: [mainstem], clock_skew: 0s, client_id: console, client_secret: console-secret}
    - {name: down, url: "URL/absent", audiences: [mainstem], client_id: console}
    - {name: machines, url: "URL", audiences: [machines]}
console: {base_path: /ops}
"""
HOUR_S = 3600


def sign_on(console: Console, issuer: str, user: str, password: str) -> None:
    console.button(f"Log in with {issuer}").click()
    console.page.fill("#username", user)
    console.page.fill("#password", password)
    console.page.click("#kc-login")


def expect_refusal(console: Console, text: str) -> None:
    expect(console.main.get_by_role("alert")).to_contain_text(text)
    assert console.page.request.get(f"{console.url}api/v1/session").status == 401


def refusals(console: Console) -> None:
    console.visit("queues", "Log in with corp")
    expect(console.button("Log in with machines")).to_have_count(0)
    console.screenshot("login")
    console.button("Log in with down").click()
    expect_refusal(console, "Cannot sign on with down: the provider is unreachable")
    console.button("Log in with corp").click()
    console.page.click("#cancel")
    expect_refusal(console, "refused the sign-on")
    for user, reason in {"bob": "None of your roles has an admin role", "eve": "no role on this broker"}.items():
        sign_on(console, "corp", user, f"{user}-password")
        expect_refusal(console, reason)
        console.page.context.clear_cookies()
    console.screenshot("refused")


def first_sign_on(console: Console) -> None:
    console.visit("exchanges", "Log in to Mainstem", search="fanout")
    sign_on(console, "corp", "ann", "ann-password")
    console.sees("amq.fanout", "1–1 of 1")
    session = console.page.request.get(f"{console.url}api/v1/session").json()
    assert (session["user"], session["issuer"]) == ("corp:ann", "corp"), session
    assert session["expires_in_ms"] <= HOUR_S * 1000, session


def expiry(console: Console) -> None:
    def expire(hours: int) -> None:
        """The browser drops the cookie when the token expires."""
        console.page.clock.set_system_time(time.time() + hours * HOUR_S)
        console.page.context.clear_cookies(name="mainstem_session")

    console.visit("exchanges", "amq.direct", search="direct")
    with console.page.expect_response("**/sso/callback?*"):
        expire(2)
    console.sees("amq.direct", "1–1 of 1")

    # The provider has forgotten the user too. Its refusal must not start another attempt.
    console.page.context.clear_cookies(domain="localhost")
    expire(4)
    console.page.click("#cancel")
    expect_refusal(console, "refused the sign-on")
    console.page.reload()
    sign_on(console, "corp", "ann", "ann-password")
    console.sees("amq.direct", "1–1 of 1")


def callbacks(console: Console) -> None:
    """The provider still knows the user, so it answers at once."""
    requests = console.page.request
    callback = f"{console.url}api/v1/sso/callback"
    other_node = console.other_urls[0]

    def answer() -> str:
        url = console.post("sso/start", issuer="corp", redirect_uri=callback).json()["url"]
        while not url.startswith(callback):
            url = urljoin(url, requests.get(url, max_redirects=0).headers["location"])
        return url

    console.button("Log out").click()
    console.sees("Log in with corp")
    for wrong in (answer().replace("state=", "state=0"), answer().replace("iss=http", "iss=https")):
        console.page.goto(wrong)
        expect_refusal(console, "This sign-on has expired")

    url = answer()
    cookies = console.page.context.cookies(url)
    console.page.goto(url.replace(console.url, other_node))
    expect(console.button("Log out")).to_be_visible()
    assert console.page.url.startswith(other_node)
    console.visit("overview", "Online")
    console.button("Log out").click()
    console.sees("Log in with corp")
    assert requests.get(f"{other_node}api/v1/session").status == 401

    console.page.goto(url)
    expect_refusal(console, "This sign-on has expired")
    console.page.context.add_cookies(cookies)
    console.page.goto(url)
    expect_refusal(console, "sent no valid token")

    console.button("Log in with corp").click()
    expect(console.button("Log out")).to_be_visible()
    console.visit("audit", search="login")
    expect(console.row("corp:ann")).to_have_count(3)


def check(console: Console, answer: str, fields: dict[str, str]) -> None:
    console.fill(fields)
    console.button("Check").click()
    expect(console.main.get_by_role("status").get_by_role("heading")).to_have_text(answer)


def role_and_user(console: Console) -> None:
    console.visit("roles")
    console.begin("Create role", {"Name": MARKUP, "Publish: allow": "orders.>\nbills.*", "Publish: deny": "a,b"})
    console.submit()
    expect(console.dialog).to_contain_text("put each rule on its own line")
    console.fill({"Publish: deny": "orders.us\na\\,b"})
    console.dialog.get_by_text("More permissions").click()
    console.dialog.get_by_label("Kafka groups: allow only what is listed").check()
    console.screenshot("create-role")
    console.finish()
    console.sees("bills.*", "Kafka groups: allow Nothing")
    # Saving an unchanged form must not turn an empty allow list into none, which allows everything.
    console.act("Edit", {"Messages/s": "1000"})
    console.sees("1,000 messages/s", "a,b", "Kafka groups: allow Nothing")
    console.screenshot("role")

    console.visit("users")
    console.begin("Create user", {"Name": MARKUP, "Password": "rose", "Subscribe: allow": "$QUEUE.jobs"})
    console.dialog.get_by_label(MARKUP).check()
    console.screenshot("create-user")
    console.finish()
    expect(console.main.get_by_role("link", name=MARKUP)).to_be_visible()
    console.screenshot("user")
    console.follow("Check access")
    check(console, "Allowed", {"Name": "orders.eu"})
    check(console, "Denied", {"Name": "orders.us"})
    console.screenshot("check")
    check(console, "Allowed", {"Action": "Subscribe", "Resource": "Queue", "Name": "jobs"})
    check(console, "Denied", {"Resource": "MQTT topic", "Name": "orders/eu"})


def revocation(console: Console) -> None:
    console.visit("check")
    check(console, "Allowed", {"User": "corp:ann", "Roles claim": "admin", "Name": "orders.us"})
    console.visit("users", "No revocations", tab="Revoked tokens")
    console.act("Revoke tokens", {"User": "corp:bob"})
    console.sees("corp:bob")
    console.screenshot("revocations")
    console.act("Remove")
    console.sees("No revocations")
    console.begin("Revoke tokens", {"User": "corp:ann"})
    console.submit()
    # The provider would sign the user on again, so the page must not ask it.
    console.sees("Log in with corp")
    console.page.reload()
    console.sees("Log in with corp")
    assert console.page.request.get(f"{console.url}api/v1/session").status == 401


def without_users(console: Console) -> None:
    for page, text in {"roles": "No roles", "accounts": "$G", "quotas": "No quotas", "users": "No users"}.items():
        console.visit(page, text)
    console.begin("Create user", {"Name": "bea", "Password": "rose"})
    console.submit()
    expect(console.dialog.get_by_role("alert")).to_contain_text("need authentication")
    console.button("Cancel").click()


def users_on_degraded_cluster(console: Console) -> None:
    """Continues `role_and_user`."""
    console.visit("roles", "was not confirmed by n3")
    console.screenshot("roles")
    console.button("Dismiss").click()
    console.visit("user", "Only the configuration", "returns.us.>", name="vera")
    expect(console.button("Edit")).to_have_count(0)

    console.post("users", users=[{"name": f"device-{number:02}"} for number in range(51)])
    console.visit("users", "1–50 of 51", search="device-")
    console.button("Next").click()
    console.sees("51–51 of 51")
    console.visit("users", MARKUP)
    console.screenshot("users")
    console.visit("user", name="device-00")
    console.begin("Edit", {"New password": "iris", "Connection types": "standard, mqtt", "Publish: allow": "meter"})
    # A refresh of the page must keep the input.
    console.page.wait_for_event("response", lambda response: "/users/device-00" in response.url)
    console.finish()
    console.sees("STANDARD", "meter", "Password Set")

    console.visit("quotas", "No quotas")
    console.act("Set quota", {"User": "device-00", "Messages/s": "1"})
    with socket.create_connection(("127.0.0.1", console.ports["nats"])) as client:
        client.sendall(b'CONNECT {"user":"device-00","pass":"iris","verbose":false}\r\n' + b"PUB meter 0\r\n\r\n" * 500)
        expect(console.row("device-00")).to_contain_text(re.compile(r"Throttled\s*n1"))
        console.screenshot("quotas")
    console.act("Edit", {"Bytes/s": "2048"})
    console.sees("1 messages/s", "2.0 KiB/s")
    console.act("Remove")
    console.sees("No quotas")

    console.visit("role", name=MARKUP)
    console.begin("Delete", {f"Type {MARKUP} to confirm": MARKUP})
    console.submit()
    expect(console.dialog.get_by_role("alert")).to_contain_text("still used")
    delete(console, "user", MARKUP)
    delete(console, "role", MARKUP)


def accounts(console: Console) -> None:
    """As a user of the system account."""
    console.visit("accounts", "$SYS")
    console.act("Create account", {"Name": MARKUP, "Description": "A tenant", "Messages/s": "500"})
    console.act("Edit", {"Connections": "25"})
    expect(console.row("A tenant")).to_contain_text(re.compile("25.*500 messages/s", re.S))
    console.screenshot("accounts")
    console.visit("user", name="device-01")
    console.act("Edit", {"Account": MARKUP, "Publish: allow": "tenant.>"})
    console.sees(f"Access to {MARKUP}", "tenant.>", "Access to $G")
    console.act("Remove")
    expect(console.main).not_to_contain_text("tenant.>")
    console.visit("accounts", account=MARKUP)
    console.confirm("Delete", MARKUP)
    console.sees("1–2 of 2")


SIGN_ON_STEPS = [refusals, first_sign_on, role_and_user, callbacks, expiry, revocation]
