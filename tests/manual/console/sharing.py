"""Mappings, exports and imports in the flow view."""

from playwright.sync_api import expect

from .access import log_in
from .driver import Console

CONFIG = """
auth:
  accounts:
    - name: shop
      mappings:
        - source: "order.*"
          destinations: [{subject: "orders.v1.$1", weight: 90}, {subject: "orders.v2.$1", weight: 10}]
      exports: [{stream: "orders.>", accounts: [books, audit]}, {service: "stock.*"}]
    - name: books
      imports:
        - {stream: "orders.>", account: shop, prefix: shop}
        - {service: "stock.*", account: shop, to: "shop.stock.$1"}
    - {name: audit, imports: [{stream: "orders.v2.>", account: shop}]}
  users:
    - {name: ada, password: ada, account: shop, admin_role: administrator}
    - {name: vera, password: vera, account: shop, admin_role: viewer}
    - {name: bob, password: bob, account: books, admin_role: administrator}
"""


def exporter(console: Console) -> None:
    console.visit("flow", "Log in to Mainstem")
    log_in(console, "ada")
    expect(console.row("Stream export")).to_contain_text("audit")
    console.screenshot("exporter")
    console.follow("order.*")
    console.sees("Mapping", "90%", "orders.v2.", "Stream export", "private", "books", "audit", "by 2 imports")
    console.screenshot("mapping")


def viewer_sees_no_importers(console: Console) -> None:
    console.button("Log out").click()
    log_in(console, "vera")
    console.visit("flow", "Stream export", "only to administrators", name="order.1")
    expect(console.main).not_to_contain_text("books")


def importer_sees_its_own_side(console: Console) -> None:
    console.button("Log out").click()
    log_in(console, "bob")
    console.visit("flow", "shop.orders.>", "Service import")
    expect(console.main).not_to_contain_text("audit")
    console.follow("shop.stock.*")
    console.sees("account shop")
    console.screenshot("import")


STEPS = [exporter, viewer_sees_no_importers, importer_sees_its_own_side]
