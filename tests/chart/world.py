"""What the cases work with: a cluster of Kubernetes, its pods, and Helm."""

import base64
import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from api import Api, Object, until
from kubelet import Kubelet
from load import Login
from network import ready_addresses

CHART = Path(__file__).parents[2] / "deploy/chart"
RELEASE = "mainstem"
SHORT_DRAIN = ("--set", "terminationGracePeriodSeconds=15,preStopSeconds=1")


class Failed(Exception):
    """A program ended with an error, or something is not as it has to be."""


def expect(is_so: object, what: str) -> None:
    if not is_so:
        raise Failed(what)


def expect_refusal(action: Callable[[], object], words: str) -> None:
    try:
        action()
    except Failed as refused:
        expect(words in str(refused), f"{words!r} is not in: {refused}")
    else:
        raise Failed(f"no refusal with {words!r}")


@dataclass
class World:
    api: Api
    kubelet: Kubelet
    # Helm 4, unless a case wants the one before.
    helm_binary: Path
    binary: Path
    environment: dict[str, str]
    # Namespaces of this case: others run at the same time.
    spaces: list[str] = field(default_factory=list)

    def helm(self, *arguments: str) -> str:
        return self._run(self.helm_binary, *arguments)

    def with_helm_3(self) -> World:
        return replace(self, helm_binary=self.helm_binary.parents[1] / "helm-3/bin/helm")

    def mainstem(self, namespace: str, *arguments: str) -> str:
        """The command line, as the operator."""
        login = self.login(namespace, "sys")
        server = f"nats://{self.servers(namespace)[0]}:4222"
        given = ("--server", server, "--user", login.user, "--password", login.password, "--timeout", "30s")
        return self._run(self.binary, *arguments, *given)

    def _run(self, program: Path, *arguments: str) -> str:
        done = subprocess.run([program, *arguments], env=self.environment, capture_output=True, text=True, timeout=1200)
        if done.returncode:
            raise Failed(f"{program.name} {' '.join(arguments[:4])} ...: {done.stderr}{done.stdout}")
        return done.stdout

    def namespace(self, name: str) -> None:
        """One that takes pods without any rights only."""
        self.spaces.append(name)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        item: Object = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}
        self.api.create("Namespace", "", item)
        until("the account of the namespace", lambda: self._has_account(name))

    def _has_account(self, namespace: str) -> bool:
        return bool(self.api.call("GET", f"/api/v1/namespaces/{namespace}/serviceaccounts")["items"])

    def install(self, namespace: str, *arguments: str) -> None:
        self.helm("install", RELEASE, str(CHART), "--namespace", namespace, *arguments)

    def upgrade(self, namespace: str, *arguments: str) -> None:
        self.helm("upgrade", RELEASE, str(CHART), "--namespace", namespace, *arguments)

    def test(self, namespace: str) -> None:
        self.helm("test", RELEASE, "--namespace", namespace)

    def uninstall(self, namespace: str) -> None:
        self.helm("uninstall", RELEASE, "--namespace", namespace)

    def expect_no_problems(self, namespaces: list[str]) -> None:
        """No container ended by itself, and each that was told to ended in time."""
        found = self.kubelet.problems_of(namespaces)
        expect(not found, "; ".join(found))

    def is_rolled_out(self, namespace: str) -> bool:
        """All pods are ready, and as the StatefulSet has them now."""
        self.expect_no_problems([namespace])
        item = self.api.get("StatefulSet", namespace, RELEASE)
        status, wanted = item["status"], item["spec"]["replicas"]
        is_seen = status.get("observedGeneration") == item["metadata"]["generation"]
        is_current = status.get("currentRevision") == status.get("updateRevision")
        counts = (status.get("replicas"), status.get("readyReplicas"), status.get("updatedReplicas", wanted))
        return is_seen and is_current and counts == (wanted, wanted, wanted)

    def await_rollout(self, namespace: str) -> None:
        until(f"all pods of {namespace} are ready", lambda: self.is_rolled_out(namespace))
        service, count = f"{RELEASE}.{namespace}.svc", len(self.pods(namespace))
        until(f"{service} resolves to all pods", lambda: len(self.kubelet.network.resolve(service)) == count)

    def pods(self, namespace: str) -> dict[str, Object]:
        """The nodes, by their names."""
        items = self.api.list("Pod", namespace)
        return {item["metadata"]["name"]: item for item in items if item["spec"].get("subdomain")}

    def pod_ids(self, namespace: str) -> set[str]:
        """Those of the nodes that are not being deleted."""
        pods = [pod["metadata"] for pod in self.pods(namespace).values()]
        return {pod["uid"] for pod in pods if "deletionTimestamp" not in pod}

    def servers(self, namespace: str) -> list[str]:
        return ready_addresses(self.api, namespace, RELEASE)

    def login(self, namespace: str, user: str) -> Login:
        secret = self.api.get("Secret", namespace, f"{RELEASE}-users")
        return Login(user, base64.b64decode(secret["data"][user]).decode())


def environment(folder: Path, kubeconfig: Path) -> dict[str, str]:
    """Helm keeps nothing outside of the folder."""
    kept = {f"HELM_{kind}_HOME": str(folder / "helm") for kind in ("CACHE", "CONFIG", "DATA")}
    return {"PATH": os.environ["PATH"], "HOME": str(folder), "KUBECONFIG": str(kubeconfig), **kept}
