"""Installs the Helm chart on a Kubernetes of this machine, and runs its pods: see README.md.

    python3 tests/chart MAINSTEM KUBERNETES [--quick | CASE...]

MAINSTEM is the broker's binary, KUBERNETES the directory where the Makefile installs Kubernetes, etcd and Helm.
All of it runs in namespaces of its own, and ends with this process.
"""

import os
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import clients
import conventions
import disks
import kafka_access
import leafnodes
import quorum
import resources
import scale
import upgrade
import values
from control_plane import ControlPlane, add_nodes
from definitions import define
from kubelet import Kubelet
from network import Network
from world import World, environment

INSIDE = "MAINSTEM_CHART_INSIDE"
HOSTS = 5
LOG_LINES = 15
# A case under load needs about one core.
AT_ONCE = min(4, max(2, len(os.sched_getaffinity(0))))

# What CI runs, the longest first.
QUICK: dict[str, Callable[[World], None]] = {
    "upgrades_lose_nothing": upgrade.nothing_is_lost,
    "nodes_come_and_go": partial(scale.nodes_come_and_go, up_to=3),
    "every_values_file_works": values.every_file_works,
    "an_upgrade_waits_for_a_pod": quorum.upgrade_waits,
    "kafka_works_inside_and_outside": kafka_access.named_load_balancers,
    "resources_follow_the_values": resources.follow_the_values,
    "every_node_serves_five_protocols": clients.every_node_serves_five_protocols,
    "conventions_hold": conventions.conventions_hold,
    "ports_can_be_off": values.ports_can_be_off,
    "wrong_values_are_refused": values.wrong_values_are_refused,
}
CASES = QUICK | {
    "five_nodes_come_and_go": partial(scale.nodes_come_and_go, up_to=5),
    "the_old_chart_upgrades": quorum.upgrade_from_old_chart,
    "helm_test_follows_health": values.helm_test_follows_health,
    "the_guard_allows_repairs": quorum.guard_allows_repairs,
    "the_policy_holds_a_restart": quorum.policy_holds_a_restart,
    "an_unguarded_rollout_stops_two_pods": quorum.unguarded_rollout_stops_two,
    "resources_with_tls_and_failures": resources.tls_and_failures,
    "resources_wait_for_a_rolling_upgrade": resources.wait_for_a_rolling_upgrade,
    "volumes_grow": disks.volumes_grow,
    "a_leaf_links_to_a_hub": leafnodes.a_leaf_links_to_a_hub,
    "kafka_discovers_load_balancers": kafka_access.discovered_load_balancers,
    "kafka_works_through_node_ports": kafka_access.node_ports,
}


def enter() -> int:
    """Starts this program again where it sees no network but its own, and nothing of it outlives it."""
    mapped = [] if os.geteuid() == 0 else ["--user", "--map-root-user", "--map-auto"]
    # It ends with this process, however that ends.
    apart = [
        "setpriv",
        "--pdeathsig",
        "KILL",
        "unshare",
        *mapped,
        "--net",
        "--mount",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
    ]
    return subprocess.run([*apart, sys.executable, *sys.argv], env={**os.environ, INSIDE: "1"}).returncode


def main(binary: Path, programs: Path, names: list[str]) -> int:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    begun = time.monotonic()
    # In the words of cargo's tests, which .ci/report.py reads.
    print("     Running tests/chart", flush=True)
    with tempfile.TemporaryDirectory() as made:
        folder = Path(made)
        folder.chmod(0o755)
        control_plane = ControlPlane(programs / "bin", folder)
        try:
            api = control_plane.start()
            add_nodes(api, HOSTS)
            define(api)
            kubelet = Kubelet(api, Network(folder, api), binary, folder)
            variables = environment(folder, control_plane.kubeconfig)

            def run(name: str) -> bool:
                return passes(name, World(api, kubelet, programs / "bin/helm", binary, variables))

            kubelet.start()
            try:
                with ThreadPoolExecutor(AT_ONCE) as pool:
                    failed = list(pool.map(run, names)).count(False)
            finally:
                kubelet.stop()
        finally:
            control_plane.stop()
    word = "FAILED" if failed else "ok"
    seconds = time.monotonic() - begun
    print(f"test result: {word}. {len(names) - failed} passed; {failed} failed; finished in {seconds:.2f}s", flush=True)
    return 1 if failed else 0


def passes(name: str, world: World) -> bool:
    begun = time.monotonic()
    try:
        CASES[name](world)
        world.expect_no_problems(world.spaces)
    except Exception:  # the others run all the same
        lines = [traceback.format_exc()]
        for log in sorted(log for space in world.spaces for log in world.kubelet.logs(space)):
            lines += [f"---- {log.parent.name}", *log.read_text(errors="replace").splitlines()[-LOG_LINES:]]
        print(*lines, f"test {name} ... FAILED", sep="\n", flush=True)
        return False
    print(f"test {name} ... ok ({time.monotonic() - begun:.0f} s)", flush=True)
    return True


if __name__ == "__main__":
    selected = list(QUICK) if sys.argv[3:] == ["--quick"] else sys.argv[3:] or list(CASES)
    if len(sys.argv) < 3 or not set(selected) <= set(CASES):
        sys.exit(f"{__doc__}\nCases: {', '.join(CASES)}")
    if INSIDE not in os.environ:
        sys.exit(enter())
    sys.exit(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), selected))
