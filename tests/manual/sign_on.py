"""Signs on to a running console in Chromium, and logs out.

    python3 tests/manual/sign_on.py CONSOLE_URL ISSUER USER PASSWORD

The provider must be on loopback, and have Keycloak's login form.
Use the Python environment that `make clients` installs.
"""

import sys

from console.driver import launch
from console.identity import sign_on
from playwright.sync_api import expect

if len(sys.argv) != 5:
    sys.exit(__doc__)
url, issuer, user, password = sys.argv[1:]
with launch(url, "sign-on") as console:
    console.other_urls = ("http://127.0.0.1:", "http://localhost:")
    console.visit("queues", "Log in to Mainstem")
    sign_on(console, issuer, user, password)
    expect(console.page.get_by_role("complementary")).to_contain_text(f"{issuer}:{user}")
    console.sees("Create queue")
    console.button("Log out").click()
    console.sees("Log in to Mainstem")
