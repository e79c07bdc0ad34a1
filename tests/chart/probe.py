"""A probe of a container, asked as a kubelet asks it."""

import http.client
import ssl
import time

from api import Object


class Probe:
    def __init__(self, container: Object, kind: str, address: str) -> None:
        specification = container.get(f"{kind}Probe")
        self._get: Object | None = specification and specification["httpGet"]
        specification = specification or {}
        ports = {port.get("name"): port["containerPort"] for port in container.get("ports", [])}
        self._port: int = ports.get(self._get["port"], self._get["port"]) if self._get else 0
        self._address = address
        self._period = specification.get("periodSeconds", 10)
        self._timeout = specification.get("timeoutSeconds", 1)
        self._most = specification.get("failureThreshold", 3)
        self._next = 0.0
        self._failures = 0
        # `None`: it is not known yet. A container without the probe passes it.
        self._is_passed: bool | None = None if self._get else True

    def look(self) -> bool | None:
        """What the last answers come to; asks again when it is time."""
        if self._get and time.monotonic() >= self._next:
            self._next = time.monotonic() + self._period
            if self._ask(self._get):
                self._failures, self._is_passed = 0, True
            else:
                self._failures += 1
                if self._failures >= self._most:
                    self._is_passed = False
        return self._is_passed

    def _ask(self, get: Object) -> bool:
        if get.get("scheme") == "HTTPS":
            # Kubelets do not check certificates.
            context = ssl._create_unverified_context()
            connection: http.client.HTTPConnection = http.client.HTTPSConnection(
                self._address, self._port, timeout=self._timeout, context=context
            )
        else:
            connection = http.client.HTTPConnection(self._address, self._port, timeout=self._timeout)
        try:
            connection.request("GET", get["path"])
            return 200 <= connection.getresponse().status < 400
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()
