"""Tests `make cluster`, `make demo`, compose.yaml and the examples in the manual.

    MAINSTEM_CLIENTS=DIRECTORY python3 tests/manual MAINSTEM [CASE... | --list]

MAINSTEM is the broker's binary. Use the directory and the Python environment that `make clients` installs.
Each case runs in a temporary directory and in private network and PID namespaces, so no process outlives it.
"""

import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import api_versions
import application_tests
import client_settings
import clusters
import commands
import console
import demo
import edge
import image
import jvm
import kafka_connect
import keycloak
import listeners
import pages
import partial_results
import secure_cluster
import shell
import sites
import tracing

# Each is also a test in tests/tests/manual.rs.
CASES = {
    "local_cluster_serves_five_protocols": clusters.local,
    "compose_serves_five_protocols": clusters.compose,
    "image_keeps_its_data_directory": clusters.image_data_directory,
    "image_hosts_yield_to_settings": listeners.image_hosts,
    "taken_default_ports_are_retried": listeners.taken_ports,
    "getting_started_commands_run": lambda: pages.run("docs/start/getting-started.md"),
    "secure_cluster_commands_run": secure_cluster.run,
    "commands_suit_terminals_and_pipes": commands.run,
    "reads_name_what_an_outage_hides": partial_results.run,
    "choosing_commands_run": lambda: pages.run("docs/start/choosing.md"),
    "demo_order_crosses_five_protocols": demo.order,
    "edge_readings_survive_an_outage": edge.outage,
    "site_fails_over_and_back": sites.mirrors_and_backups,
    "demo_order_is_one_trace_on_three_nodes": tracing.in_receiver,
    "fixtures_commands_run": lambda: pages.run("docs/develop/fixtures.md"),
    "apply_commands_run": lambda: pages.run("docs/operate/apply.md"),
    "http_commands_run": lambda: pages.run("docs/develop/http/overview.md"),
    "sizing_commands_run": lambda: pages.run("docs/deploy/sizing.md"),
    "checklist_commands_run": lambda: pages.run("docs/deploy/checklist.md"),
    "http_and_stomp_survive_failover": client_settings.http_and_stomp,
    "application_test_gets_free_ports": application_tests.process,
    "kafka_api_versions_are_current": api_versions.check,
    "readme_commands_run": lambda: pages.run("README.md"),
    "configuration_examples_are_valid": pages.check_configurations,
    "console_works_under_a_prefix": console.smoke,
    "console_signs_on_and_manages_users": console.sign_on,
}
# These take minutes, and run only by name.
LONG_CASES = {"console_on_demo": console.demo, "console_on_degraded_cluster": console.cluster}
LONG_CASES["console_shows_imports_and_exports"] = console.accounts
LONG_CASES["console_links_traces"] = console.trace_links
LONG_CASES["java_clients_survive_failover"] = client_settings.java
LONG_CASES["container_advertises_its_mapped_port"] = application_tests.container
LONG_CASES["connect_copies_a_table"] = kafka_connect.copy_table
LONG_CASES["image_runs"] = image.runs
LONG_CASES["site_fails_over_with_mirror_maker"] = sites.mirror_maker
LONG_CASES["demo_trace_arrives_in_jaeger"] = tracing.in_jaeger
LONG_CASES["keycloak_walk_through"] = keycloak.walk_through
ALL_CASES = CASES | LONG_CASES


def passes(name: str, binary: Path) -> bool:
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    isolated = ["setpriv", "--pdeathsig=KILL", "unshare", *user, "--net", "--pid", "--kill-child", "--mount-proc"]
    command = [*isolated, sys.executable, "-B", Path(__file__).resolve(), "--inside", name]
    with tempfile.TemporaryDirectory() as directory:
        environment = shell.prepare(binary, Path(directory))
        environment |= {variable: os.environ.get(variable, "") for variable in ("SCREENSHOTS", "KEYCLOAK", "JAEGER")}
        environment |= {variable: os.environ.get(variable, "") for variable in jvm.VARIABLES}
        environment |= {variable: os.environ.get(variable, "") for variable in ("IMAGE_BASE", "IMAGE_ARCHIVE")}
        limit = 1200 if name in LONG_CASES else 300
        try:
            subprocess.check_output(command, cwd=directory, env=environment, stderr=subprocess.STDOUT, timeout=limit)
        except subprocess.SubprocessError as error:
            logs = [log.read_text()[-2000:] for log in Path(directory).glob("**/n?/log") if log.is_file()]
            output = "".join(logs) + (error.output or b"").decode(errors="replace")
            print(f"test {name} ... FAILED\n---- {name} stdout ----\n{output}{error}\n", end="", flush=True)
            return False
    print(f"test {name} ... ok\n", end="", flush=True)
    return True


def main(binary: Path, names: list[str]) -> int:
    started = time.monotonic()
    with ThreadPoolExecutor(len(names)) as pool:
        failed = list(pool.map(lambda name: passes(name, binary), names)).count(False)
    counts = f"{len(names) - failed} passed; {failed} failed"
    print(f"test result: {'FAILED' if failed else 'ok'}. {counts}; finished in {time.monotonic() - started:.2f}s")
    return 1 if failed else 0


if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        ALL_CASES[sys.argv[2]]()
    elif sys.argv[2:] == ["--list"]:
        print("\n".join(CASES))
    elif len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(ALL_CASES) or "MAINSTEM_CLIENTS" not in os.environ:
        sys.exit(f"{__doc__}\nCases: {', '.join(ALL_CASES)}")
    else:
        sys.exit(main(Path(sys.argv[1]).resolve(), sys.argv[2:] or list(CASES)))
