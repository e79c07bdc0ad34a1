"""One pod: its container, its probes and its end, in the order and with the times of its specification."""

import base64
import os
import re
import subprocess
import threading
import time
from datetime import UTC, datetime
from pathlib import Path

from api import Api, Object, Refused
from control_plane import API, API_HOST
from network import Network, node_address
from probe import Probe
from volumes import Missing, mounts, refresh

CONTAINER = Path(__file__).with_name("container")
LOOK = 0.1
REFRESH_S = 2


def _expand(text: str, variables: dict[str, str]) -> str:
    """Kubernetes replaces `$(NAME)` if it knows the variable, and `$$` with `$`."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)


class Pod:
    def __init__(
        self, api: Api, network: Network, binary: Path, folder: Path, item: Object, problems: list[tuple[str, str]]
    ) -> None:
        self._api, self._network, self._binary, self._folder = api, network, binary, folder
        self._item, self._problems = item, problems
        self._container: Object = item["spec"]["containers"][0]
        self._process: subprocess.Popen[bytes] | None = None
        self._grace: int | None = None
        self._restarts = 0
        self._is_known_ready: bool | None = None
        self._has_power = threading.Event()
        self._has_power.set()
        self._thread = threading.Thread(target=self._live, name=item["metadata"]["name"], daemon=True)
        self.address = ""
        folder.mkdir(parents=True)
        self.log = folder / "log"

    def start(self) -> None:
        self._thread.start()

    def end(self, seconds: int) -> None:
        """It is deleted, and has so long to end."""
        self._grace = seconds

    def kill(self) -> None:
        if self._process:
            self._process.kill()

    def cut(self) -> None:
        """As a machine that loses its power: the container is gone, and comes back when the machine does."""
        self._has_power.clear()
        self.kill()

    def mend(self) -> None:
        self._has_power.set()

    def _report(self, problem: str) -> None:
        namespace, name = self._item["metadata"]["namespace"], self._item["metadata"]["name"]
        self._problems.append((namespace, f"{namespace}/{name}: {problem}"))

    def _live(self) -> None:
        namespace = ""
        try:
            namespace, self.address = self._network.attach()
            is_initialized = self._initialize(namespace)
            while is_initialized and self._grace is None and self._run(namespace):
                self._restarts += 1
                time.sleep(1)
                self._has_power.wait()
            if self._grace is not None:
                self._delete()
        except Exception as error:  # its thread has nobody else to tell
            self._report(f"{error!r}")
        finally:
            self.kill()
            if namespace:
                self._network.detach(namespace)

    def _initialize(self, namespace: str) -> bool:
        """Runs the init containers. Whether all of them succeeded."""
        for container in self._item["spec"].get("initContainers", []):
            process = self._begin(namespace, container)
            while process and process.poll() is None and self._grace is None:
                time.sleep(LOOK)
            if process is None or self._grace is not None:
                return False
            if process.returncode:
                if self._item["spec"]["restartPolicy"] != "Never":
                    self._report(f"its init container ended with code {process.returncode}")
                self._tell("Failed", is_ready=False, code=process.returncode)
                return False
        return True

    def _run(self, namespace: str) -> bool:
        """Runs the container until it ends. Whether it is to be started again."""
        process = self._begin(namespace, self._container)
        if process is None:
            return False
        probes = {kind: Probe(self._container, kind, self.address) for kind in ("startup", "readiness", "liveness")}
        has_started = False
        refreshed = time.monotonic()
        self._tell("Running", is_ready=False)
        while process.poll() is None:
            if self._grace is not None:
                self._stop(process, self._grace)
                return False
            if not has_started:
                has_started = probes["startup"].look() is True
                if probes["startup"].look() is False:
                    self._report("it did not start in time")
                    process.kill()
            else:
                self._tell("Running", is_ready=probes["readiness"].look() is True)
                if probes["liveness"].look() is False:
                    self._report("it is not alive")
                    process.kill()
            if time.monotonic() - refreshed > REFRESH_S:
                refresh(self._api, self._item, self._folder / "volumes")
                refreshed = time.monotonic()
            time.sleep(LOOK)
        code = process.returncode
        if self._item["spec"]["restartPolicy"] == "Never":
            self._tell("Failed" if code else "Succeeded", is_ready=False, code=code)
            return False
        if self._has_power.is_set():
            self._report(f"its container ended with code {code}")
        self._tell("Running", is_ready=False)
        return True

    def _begin(self, namespace: str, container: Object) -> subprocess.Popen[bytes] | None:
        while True:
            try:
                mounted = mounts(self._api, self._item, container, self._folder / "volumes")
                variables = self._variables(container)
                break
            except Missing:
                if self._grace is not None:
                    return None
                time.sleep(0.2)
        root = self._folder / "root"
        root.mkdir(exist_ok=True)
        security = self._item["spec"]["securityContext"]
        user, group = security["runAsUser"], security.get("runAsGroup", 0)
        binary = Path(os.environ["OLD_BIN"]) if container["image"].endswith(":previous") else self._binary
        mounted += [f"{self._network.names}:/names:ro", f"{binary}:/image/mainstem:ro"]
        if (libraries := binary.with_name("lib")).is_dir():
            mounted.append(f"{libraries}:/image/lib:ro")
        command = [_expand(word, variables) for word in container["command"] + container.get("args", [])]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [CONTAINER, namespace, root, str(user), str(group), *mounted, "--", *command],
                env={"PATH": "/image:/usr/sbin:/usr/bin:/sbin:/bin", **variables},
                stdout=log,
                stderr=log,
            )
        return self._process

    def _field(self, path: str) -> str:
        if label := re.fullmatch(r"metadata.labels\['(.+)'\]", path):
            return self._item["metadata"]["labels"].get(label[1], "")
        if path == "status.hostIP":
            return node_address(self._item["spec"]["nodeName"])
        section, key = path.split(".")
        return self._item[section][key]

    def _variables(self, container: Object) -> dict[str, str]:
        found = {"KUBERNETES_SERVICE_HOST": API_HOST, "KUBERNETES_SERVICE_PORT": str(API)}
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if "fieldRef" in source:
                value = self._field(source["fieldRef"]["fieldPath"])
            elif key := source.get("secretKeyRef"):
                secret = self._api.find("Secret", self._item["metadata"]["namespace"], key["name"])
                if secret is None:
                    raise Missing(key["name"])
                value = base64.b64decode(secret["data"][key["key"]]).decode()
            else:
                value = _expand(variable.get("value", ""), found)
            found[variable["name"]] = value
        return found

    def _stop(self, process: subprocess.Popen[bytes], seconds: int) -> None:
        """What preStop takes is part of the time. Clients are not sent here any more, once others know."""
        deadline = time.monotonic() + seconds
        pause = self._container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
        time.sleep(min(pause, seconds))
        process.terminate()
        try:
            process.wait(max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            self._report(f"it did not end within {seconds} s")
            process.kill()
            process.wait()

    def _delete(self) -> None:
        namespace, name = self._item["metadata"]["namespace"], self._item["metadata"]["name"]
        try:
            self._api.delete("Pod", namespace, name, 0)
        except Refused as refused:
            if refused.status != 404:
                raise

    def _tell(self, phase: str, *, is_ready: bool, code: int | None = None) -> None:
        if phase == "Running" and is_ready == self._is_known_ready:
            return
        self._is_known_ready = is_ready
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        word = "True" if is_ready else "False"
        state: Object = {"running": {"startedAt": now}}
        if code is not None:
            state = {"terminated": {"exitCode": code, "startedAt": now, "finishedAt": now}}
        container = {
            "name": self._container["name"],
            "image": self._container["image"],
            "imageID": "",
            "ready": is_ready,
            "restartCount": self._restarts,
            "state": state,
        }
        status: Object = {
            "phase": phase,
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "startTime": now,
            "conditions": [
                {"type": kind, "status": word, "lastTransitionTime": now} for kind in ("Ready", "ContainersReady")
            ],
            "containerStatuses": [container],
        }
        namespace, name = self._item["metadata"]["namespace"], self._item["metadata"]["name"]
        try:
            self._api.patch("Pod", namespace, name, {"status": status}, "/status")
        except Refused as refused:
            if refused.status != 404:
                raise
