"""Tests the alerts and dashboards, as files and as the chart renders them: `make test-monitoring`.

The variables HELM and PROMTOOL name the programs. No Kubernetes or broker is needed.
"""

import json
import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

import yaml

CHART = Path(__file__).resolve().parents[2] / "deploy/chart"
SOURCE = CHART / "monitoring"
DASHBOARDS = {path.name: json.loads(path.read_text()) for path in SOURCE.glob("dashboards/*.json")}
SCRAPED = {"serviceMonitor": {"enabled": True}}


def run(program: str, *arguments: object, stdin: str = "") -> str:
    result = subprocess.run(
        [os.environ[program], *map(str, arguments)], input=stdin, capture_output=True, text=True, timeout=300
    )
    if result.returncode:
        raise RuntimeError(result.stdout + result.stderr)
    return result.stdout


def render(template: str, values: dict) -> dict:
    options = ["--namespace=shop", "--kube-version=1.34.0", "--values=-", f"--show-only=templates/{template}.yaml"]
    return yaml.safe_load(run("HELM", "template", "bus", CHART, *options, stdin=json.dumps(values)))


def rule_file(**values: object) -> dict:
    return render("prometheusrule", SCRAPED | {"prometheusRule": {"enabled": True, **values}})["spec"]


def by_name(file: dict) -> dict[str, dict]:
    return {rule["alert"]: rule for group in file["groups"] for rule in group["rules"]}


ALERTS = by_name(yaml.safe_load((SOURCE / "alerts.yaml").read_text()))


class Monitoring(unittest.TestCase):
    def write(self, content: dict) -> str:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        path = Path(directory.name) / "file.yaml"
        path.write_text(yaml.safe_dump(content))
        return str(path)

    def test_the_page_of_each_alert_names_it(self):
        for name, alert in ALERTS.items():
            page = CHART.parents[1] / alert["annotations"]["page"].partition("#")[0]
            self.assertTrue(f"`{name}`" in page.read_text(), f"{page} does not name {name}")

    def test_every_alert_fires_only_when_it_should(self) -> None:
        run("PROMTOOL", "check", "rules", SOURCE / "alerts.yaml")
        run("PROMTOOL", "test", "rules", SOURCE / "alerts_test.yaml")
        tested = re.findall(r'alertname="(\w+)"', (SOURCE / "alerts_test.yaml").read_text())
        self.assertEqual(set(tested), set(ALERTS))

    def test_dashboard_queries_are_valid(self) -> None:
        panels = [panel for dashboard in DASHBOARDS.values() for panel in dashboard["panels"]]
        queries = [each["expr"].replace("$__rate_interval", "1m") for p in panels for each in p.get("targets", [])]
        self.assertTrue(queries)
        rules = [{"record": f"query:{number}", "expr": query} for number, query in enumerate(queries)]
        run("PROMTOOL", "check", "rules", self.write({"groups": [{"name": "dashboards", "rules": rules}]}))

    def test_the_chart_ships_the_files_unchanged(self) -> None:
        self.assertEqual(by_name(rule_file(selector='job="mainstem"')), ALERTS)
        item = render("dashboards", {"dashboards": {"enabled": True, "namespace": "grafana"}})
        self.assertEqual(item["metadata"]["namespace"], "grafana")
        self.assertEqual(item["metadata"]["labels"]["grafana_dashboard"], "1")
        shipped = {name.removeprefix("mainstem-"): json.loads(text) for name, text in item["data"].items()}
        self.assertEqual(shipped, DASHBOARDS)
        # `kubectl apply` and Argo CD copy the object into an annotation, which has this limit.
        self.assertLess(len(json.dumps(item)), 256 * 1024)

    def test_every_selector_is_scoped(self) -> None:
        for rule in ALERTS.values():
            self.assertNotRegex(rule["expr"], r'\b(up|(mainstem|process)_\w+)\b(?!\{job="mainstem")')

    def test_other_releases_neither_raise_nor_hide_alerts(self) -> None:
        ours = 'job="mainstem", namespace="shop", service="bus-mainstem-nodes"'
        series = {ours: "1x10 stale", ours.replace("shop", "other"): "0x20", ours.replace("bus", "other"): "1x20"}
        absent = f'ALERTS{{alertname="MainstemAbsent", alertstate="firing", severity="critical", {ours}}}'
        test = {
            "interval": "1m",
            "input_series": [{"series": f"up{{{labels}}}", "values": values} for labels, values in series.items()],
            "promql_expr_test": [
                {"expr": "ALERTS", "eval_time": "10m", "exp_samples": []},
                {"expr": "ALERTS", "eval_time": "20m", "exp_samples": [{"labels": absent, "value": 1}]},
            ],
        }
        run("PROMTOOL", "test", "rules", self.write({"rule_files": [self.write(rule_file())], "tests": [test]}))

    def test_alerts_can_be_tuned(self) -> None:
        overrides = {"MainstemDown": {"for": "9m", "labels": {"severity": "page"}}}
        alerts = by_name(rule_file(disabled=["MainstemSlowDisk"], alertLabels={"tier": 1}, overrides=overrides))
        self.assertEqual(set(ALERTS) - set(alerts), {"MainstemSlowDisk"})
        self.assertEqual(alerts["MainstemDown"]["for"], "9m")
        self.assertEqual(alerts["MainstemDown"]["labels"], {"severity": "page", "tier": "1"})
        self.assertEqual(alerts["MainstemAbsent"]["labels"], {"severity": "critical", "tier": "1"})

    def test_mistakes_are_refused(self) -> None:
        with self.assertRaisesRegex(RuntimeError, "unknown alerts: One, Two"):
            rule_file(disabled=["One"], overrides={"Two": {"for": "1m"}})
        with self.assertRaisesRegex(RuntimeError, "needs serviceMonitor"):
            render("prometheusrule", {"prometheusRule": {"enabled": True}})


if __name__ == "__main__":
    unittest.main()
