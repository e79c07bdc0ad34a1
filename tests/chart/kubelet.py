"""Plays the kubelets of all machines: runs each pod that has a place, and tells the API server how it is."""

import threading
import time
from pathlib import Path

from api import Api
from network import Network
from pod import Pod
from volumes import provide_claims, unmount
from watch import Watch

LOOK = 0.1


class Kubelet:
    def __init__(self, api: Api, network: Network, binary: Path, folder: Path) -> None:
        self._api, self.network, self._binary, self._folder = api, network, binary, folder
        self._pods: dict[str, Pod] = {}
        self._wanted, self._claims = Watch(api, "Pod"), Watch(api, "PersistentVolumeClaim")
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._follow, name="kubelet")
        # What went wrong, and in which namespace; in none of them: in the kubelet itself.
        self._problems: list[tuple[str, str]] = []

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._is_over.set()
        self._thread.join()
        for pod in self._pods.values():
            pod.cut()
        unmount(self._folder / "volumes")

    def problems_of(self, namespaces: list[str]) -> list[str]:
        return [problem for namespace, problem in self._problems if not namespace or namespace in namespaces]

    def pod(self, namespace: str, name: str) -> Pod:
        """The pod that runs under this name now."""
        return self._pods[self._api.get("Pod", namespace, name)["metadata"]["uid"]]

    def logs(self, namespace: str, prefix: str = "") -> list[Path]:
        return sorted(self._folder.glob(f"pods/{namespace}/{prefix}*/log"))

    def _follow(self) -> None:
        while not self._is_over.is_set():
            try:
                self._look()
            except Exception as error:  # a proof without a kubelet would wait for ever
                self._problems.append(("", f"the kubelet: {error!r}"))
            time.sleep(LOOK)

    def _look(self) -> None:
        provide_claims(self._api, self._claims.items, self._folder / "volumes")
        self.network.publish()
        for item in self._wanted.items:
            uid = item["metadata"]["uid"]
            if uid not in self._pods and item["spec"].get("nodeName"):
                namespace = item["metadata"]["namespace"]
                folder = self._folder / "pods" / namespace / f"{item['metadata']['name']}-{uid}"
                pod = Pod(self._api, self.network, self._binary, folder, item, self._problems)
                self._pods[uid] = pod
                pod.start()
            elif uid in self._pods and "deletionTimestamp" in item["metadata"]:
                self._pods[uid].end(item["metadata"]["deletionGracePeriodSeconds"])
