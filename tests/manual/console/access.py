"""Steps with the users of users.yaml."""

from playwright.sync_api import expect

from .driver import Console


def log_in(console: Console, user: str) -> None:
    console.fill({"User": user, "Password": user})
    console.button("Log in").click()
    expect(console.button("Log out")).to_be_visible()


def login(console: Console) -> None:
    console.visit("queues", "Log in to Mainstem")
    console.screenshot("login")
    console.fill({"User": "ada", "Password": "wrong"})
    console.button("Log in").click()
    expect(console.main.get_by_role("alert")).to_be_visible()
    log_in(console, "ada")
    console.sees("Create queue")


def viewer(console: Console) -> None:
    console.visit("queue", name="refunds")
    ready = console.figure("Ready").inner_text()
    console.begin("Purge", {"Type refunds to confirm": "refunds"})
    # A viewer logs in as if in another tab. The form is already open, so only the broker can refuse it.
    console.post("login", user="vera", password="vera")
    console.submit()
    expect(console.dialog.get_by_role("alert")).to_contain_text("operator")
    console.screenshot("refused")
    console.page.reload()
    expect(console.figure("Ready")).to_have_text(ready)
    for action in ("Purge", "Delete", "Publish", "Import"):
        expect(console.button(action)).to_be_disabled()
    console.visit("stream", "returns.eu.received", "permissions may hide", name="RETURNS")
    expect(console.main).not_to_contain_text("returns.us")
    console.screenshot("viewer")
    expect(console.page.get_by_role("link", name="Users")).to_have_count(0)
    console.visit("users", "Access denied")
    console.visit("audit", "Access denied")


def accounts(console: Console) -> None:
    console.button("Log out").click()
    log_in(console, "sys")
    console.visit("queues", "This is the system account")
    console.screenshot("system-account")
    console.fill({"Account": "$G (default)"})
    console.follow("refunds")
    console.sees("R-")
    console.page.get_by_role("link", name="Audit log").click()
    expect(console.row("vera").filter(has_text="queue.purge")).to_contain_text("refused")


def session_ends(console: Console) -> None:
    console.page.context.clear_cookies()
    console.sees("Log in to Mainstem")
