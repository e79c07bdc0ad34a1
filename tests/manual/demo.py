"""Places an order on the page of `make demo`, and follows it through all five protocols."""

import json
import re
import sys
import urllib.request
from pathlib import Path

import browser
from shell import TIMEOUT, Job

NAME = 'Zoë <img src=x> "O\'Hara"'


def order() -> None:
    demo = Job(f"make --old-file=clients-python demo ARGS=--free-ports CLIENTS='{Path(sys.prefix).parents[1]}'")
    demo.until("the demo", lambda: "The demo is ready" in demo.output)
    ports = dict(re.findall(r"(\w+) (\d+)", re.search("Ports: (.*)", demo.output)[1]))

    with browser.visit(re.search(r"ready: (\S+)", demo.output)[1]) as page:
        demo.until("the connection", lambda: page.texts("#status.live"))
        page.evaluate(f"document.querySelector('input').value = {json.dumps(NAME)}")
        page.evaluate("document.querySelector('button').click()")
        demo.until("the order", lambda: "Email sent" in page.texts(".own td"))
        name, number, *steps = page.texts(".own :is(b, small, td)")
        assert name == NAME
        assert re.fullmatch(r"1 × lamp, \$52\.43, Paid, \d+ left, 1\.6 kg, Email sent", ", ".join(steps)), steps
        demo.until("a generated order", lambda: "Email sent" in page.texts("[data-key^=A-] td"))
        demo.until("the sensors", lambda: len(page.texts("#sensors li")) == 3)
        assert not page.errors, page.errors

    with urllib.request.urlopen(f"http://127.0.0.1:{ports['monitoring']}/metrics", timeout=TIMEOUT) as response:
        metrics = response.read().decode()
    for kind, name in [("topic", "orders"), ("topic", "prices"), ("topic", "payments"), ("exchange", "amq.topic")]:
        for verb in ("produced", "consumed"):
            assert re.search(rf'_{kind}_{verb}_total{{.*{kind}="{name}"}} [1-9]', metrics), (name, verb)

    commands = {f"topic consume {topic} --no-follow": number for topic in ("orders", "prices", "payments", "inventory")}
    commands |= {"topic consume readings -n 1": "celsius", "pub --request price.lamp ''": "4900"}
    for command, expected in commands.items():
        job = Job(f"bin/mainstem {command} --server 127.0.0.1:{ports['nats']}")
        assert job.wait() == 0 and expected in job.output, command
    demo.stop()
