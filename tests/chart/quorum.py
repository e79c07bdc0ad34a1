"""Rollouts while a pod is down."""

import os
import subprocess
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from api import until
from load import Load
from upgrade import replace_pods, under_load
from world import CHART, RELEASE, SHORT_DRAIN, World, expect, expect_refusal

CHANGE = ("--reuse-values", "--set", "config.nats.max_payload=2MiB")
IMPATIENT = ("--set", "upgradeGuard.timeoutSeconds=1")
OLD_RELEASE = "ab0398f2"
# The old chart has no cluster secret, which the current binary requires of a new cluster.
INSECURE = ("--set-json", 'merge.container.env=[{"name": "MAINSTEM_CLUSTER_INSECURE", "value": "true"}]')


def upgrade_waits(world: World) -> None:
    _install(world, "pod-down")
    _upgrade_with_a_pod_down(world, "pod-down", *CHANGE)


def upgrade_from_old_chart(world: World) -> None:
    """With Helm 4 and 3. The old chart runs the binary that OLD_BIN names, or else the current one."""
    image = ("--set", "image.tag=previous") if os.environ.get("OLD_BIN") else ()
    with tempfile.TemporaryDirectory() as chart:
        archive = subprocess.check_output(
            ["git", "archive", f"{OLD_RELEASE}:deploy/chart"], cwd=CHART.parents[1], timeout=60
        )
        subprocess.run(["tar", "-x", "-C", chart], input=archive, check=True, timeout=60)
        for helm, space in ((world, "old-helm-4"), (world.with_helm_3(), "old-helm-3")):
            helm.namespace(space)
            helm.helm("install", RELEASE, chart, "--namespace", space, *SHORT_DRAIN, *INSECURE, *image)
            helm.await_rollout(space)
            _upgrade_with_a_pod_down(helm, space, "--reuse-values", "--set", "image.tag=current")


def unguarded_rollout_stops_two(world: World) -> None:
    """Reproduces the behavior of Kubernetes that the guard exists for."""
    space = "unguarded"
    _install(world, space, "--set", "upgradeGuard.hook=false")
    _cut(world, space)
    world.upgrade(space, *CHANGE)
    until("a second pod is stopped", lambda: len(world.servers(space)) == 1)
    world.uninstall(space)


def guard_allows_repairs(world: World) -> None:
    space = "repairs"
    _install(world, space, *IMPATIENT)
    world.upgrade(space, "--reuse-values", "--set", "resources.requests.cpu=1000")
    until("the rollout is stuck", lambda: not _is_scheduled(world, space, "mainstem-2"))
    world.helm("rollback", RELEASE, "--namespace", space)
    world.await_rollout(space)

    pods = world.pod_ids(space)
    mend = _cut(world, space)
    world.upgrade(space, "--reuse-values", "--set", "service.annotations.restarts=nothing")
    expect_refusal(lambda: world.upgrade(space, *CHANGE), "upgrade-guard")

    # The manual's procedure for a pod that needs the upgrade to start.
    world.upgrade(space, *CHANGE, "--set", "upgradeGuard.paused=true")
    expect(world.pod_ids(space) == pods, "a pod was stopped")
    world.api.delete("Pod", space, "mainstem-0")
    mend()
    until("a new first pod is ready", lambda: world.pod_ids(space) - pods and len(world.servers(space)) == 3)
    repaired = world.pod_ids(space) - pods
    world.upgrade(space, "--reuse-values", "--set", "upgradeGuard.paused=false")
    world.await_rollout(space)
    expect(repaired < world.pod_ids(space), "the first pod was not recreated with the new values")
    world.uninstall(space)


def policy_holds_a_restart(world: World) -> None:
    space = "policy"
    _install(world, space, "--set", "upgradeGuard.admissionPolicy=true")
    with under_load(world, space, with_outage=True) as load:
        pods = world.pod_ids(space)
        mend = _cut(world, space)
        restart = {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}}}
        world.api.patch("StatefulSet", space, RELEASE, {"spec": {"template": restart}})
        events = f"/api/v1/namespaces/{space}/events"
        until("the deletion is denied", lambda: "could lose the quorum" in str(world.api.call("GET", events)))
        _await_writes(load)
        expect(world.pod_ids(space) == pods, "a second pod was stopped")
        replace_pods(world, space, mend)
    world.api.patch("StatefulSet", space, RELEASE, {"spec": {"replicas": 0}})
    until("the policy allows scaling down", lambda: not world.pod_ids(space))
    world.uninstall(space)


def _upgrade_with_a_pod_down(world: World, space: str, *arguments: str) -> None:
    with under_load(world, space, with_outage=True) as load, ThreadPoolExecutor(1) as pool:
        pods = world.pod_ids(space)
        mend = _cut(world, space)
        upgrade = pool.submit(world.upgrade, space, *arguments)
        until("the guard waits", lambda: upgrade.done() or "waiting for mainstem-0" in _guard_log(world, space))
        _await_writes(load)
        expect(not upgrade.done() or upgrade.result(), "the upgrade did not wait")
        expect(world.pod_ids(space) == pods, "a second pod was stopped")
        replace_pods(world, space, lambda: (mend(), upgrade.result()))
        _await_writes(load)
    world.uninstall(space)


def _install(world: World, space: str, *arguments: str) -> None:
    world.namespace(space)
    world.install(space, *SHORT_DRAIN, *arguments)
    world.await_rollout(space)


def _cut(world: World, space: str) -> Callable[[], None]:
    """Takes the first pod down. Returns the function that brings it back."""
    pod = world.kubelet.pod(space, "mainstem-0")
    pod.cut()
    until("the first pod is out of service", lambda: len(world.servers(space)) == 2)
    until("the controller knows", lambda: world.api.get("StatefulSet", space, RELEASE)["status"]["readyReplicas"] == 2)
    return pod.mend


def _is_scheduled(world: World, space: str, name: str) -> bool:
    return "Unschedulable" not in str(world.api.find("Pod", space, name))


def _await_writes(load: Load) -> None:
    before = len(load.acknowledged)
    until("writes are acknowledged", lambda: len(load.acknowledged) > before + 100)


def _guard_log(world: World, space: str) -> str:
    return "".join(log.read_text() for log in world.kubelet.logs(space, f"{RELEASE}-upgrade-guard"))
