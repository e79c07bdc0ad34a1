"""The Kubernetes API, as far as the proof needs it: objects as JSON."""

import http.client
import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

Object = dict[str, Any]

PATHS = {
    "Node": "/api/v1/nodes",
    "Namespace": "/api/v1/namespaces",
    "PersistentVolume": "/api/v1/persistentvolumes",
    "StorageClass": "/apis/storage.k8s.io/v1/storageclasses",
    "Pod": "/api/v1/{}pods",
    "Secret": "/api/v1/{}secrets",
    "ConfigMap": "/api/v1/{}configmaps",
    "Service": "/api/v1/{}services",
    "PersistentVolumeClaim": "/api/v1/{}persistentvolumeclaims",
    "EndpointSlice": "/apis/discovery.k8s.io/v1/{}endpointslices",
    "StatefulSet": "/apis/apps/v1/{}statefulsets",
    "Certificate": "/apis/cert-manager.io/v1/{}certificates",
    "CustomResourceDefinition": "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
}


class Refused(Exception):
    """The API server's answer, where it is no success."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


class Api:
    """Each thread has a connection of its own."""

    def __init__(self, port: int, token: str, authority: Path) -> None:
        self._port, self._token = port, token
        self._tls = ssl.create_default_context(cafile=authority)
        self._own = threading.local()

    def call(self, method: str, path: str, body: Object | None = None, kind: str = "application/json") -> Object:
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        text = None if body is None else json.dumps(body)
        for is_last in (False, True):
            connection = getattr(self._own, "connection", None)
            if connection is None:
                connection = http.client.HTTPSConnection("127.0.0.1", self._port, timeout=60, context=self._tls)
                self._own.connection = connection
            try:
                connection.request(method, path, text, headers)
                answer = connection.getresponse()
                content = answer.read()
                break
            except http.client.HTTPException, OSError:
                # One that was idle may have been closed.
                connection.close()
                self._own.connection = None
                if is_last:
                    raise
        if answer.status >= 300:
            raise Refused(answer.status, content.decode(errors="replace"))
        return json.loads(content) if content.startswith(b"{") else {}

    def stream(self, path: str) -> Iterator[Object]:
        with closing(http.client.HTTPSConnection("127.0.0.1", self._port, context=self._tls)) as connection:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self._token}"})
            answer = connection.getresponse()
            if answer.status >= 300:
                raise Refused(answer.status, answer.read().decode(errors="replace"))
            yield from map(json.loads, answer)

    def list(self, kind: str, namespace: str = "") -> list[Object]:
        found: list[Object] = self.call("GET", path(kind, namespace))["items"]
        return found

    def get(self, kind: str, namespace: str, name: str) -> Object:
        return self.call("GET", f"{path(kind, namespace)}/{name}")

    def find(self, kind: str, namespace: str, name: str) -> Object | None:
        try:
            return self.get(kind, namespace, name)
        except Refused as refused:
            if refused.status == 404:
                return None
            raise

    def create(self, kind: str, namespace: str, item: Object) -> Object:
        return self.call("POST", path(kind, namespace), item)

    def patch(self, kind: str, namespace: str, name: str, change: Object, part: str = "") -> Object:
        address = f"{path(kind, namespace)}/{name}{part}"
        return self.call("PATCH", address, change, "application/merge-patch+json")

    def delete(self, kind: str, namespace: str, name: str, seconds: int | None = None) -> None:
        options = {} if seconds is None else {"gracePeriodSeconds": seconds}
        self.call("DELETE", f"{path(kind, namespace)}/{name}", options)


def path(kind: str, namespace: str) -> str:
    return PATHS[kind].format(f"namespaces/{namespace}/" if namespace else "")


def until[T](what: str, look: Callable[[], T | None], seconds: float = 300) -> T:
    """Waits for what has to come; the limit ends a proof that hangs."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        found = look()
        if found:
            return found
        time.sleep(0.25)
    raise TimeoutError(f"{what}: not after {seconds:.0f} s")
