"""Makes certificates: for Secrets that are to exist before an install, and in the place of cert-manager."""

import base64
import subprocess
import tempfile
import threading
from pathlib import Path
from typing import Self

from api import Api, Object

LOOK_S = 1


class Issuer:
    def __init__(self, api: Api, namespaces: list[str]) -> None:
        self._api, self._namespaces = api, namespaces
        self._made = tempfile.TemporaryDirectory()
        self._folder = Path(self._made.name)
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._follow, name="issuer", daemon=True)
        _openssl(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proof -days 2 "
            f"-keyout {self._folder}/ca.key -out {self._folder}/ca.crt"
        )

    @property
    def authority(self) -> Path:
        return self._folder / "ca.crt"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()
        self._made.cleanup()

    def give(self, namespace: str, secret: str, *more: str) -> None:
        """A Secret with a new certificate for all names of a release, of clients and of nodes."""
        names = [f"mainstem.{namespace}.svc", f"*.mainstem-nodes.{namespace}.svc", *more]
        self._give(namespace, secret, names)

    def _follow(self) -> None:
        while not self._is_over.wait(LOOK_S):
            for item in self._api.list("Certificate"):
                namespace, spec = item["metadata"]["namespace"], item["spec"]
                if namespace in self._namespaces and not self._api.find("Secret", namespace, spec["secretName"]):
                    self._give(namespace, spec["secretName"], spec["dnsNames"])

    def _give(self, namespace: str, secret: str, names: list[str]) -> None:
        stem = self._folder / f"{namespace}-{secret}"
        hosts = ",".join(f"IP:{name}" if name[-1].isdigit() else f"DNS:{name}" for name in names)
        _openssl(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mainstem -days 1 "
            f"-CA {self._folder}/ca.crt -CAkey {self._folder}/ca.key -keyout {stem}.key -out {stem}.crt "
            f"-addext subjectAltName={hosts} -addext basicConstraints=critical,CA:FALSE "
            "-addext extendedKeyUsage=serverAuth,clientAuth"
        )
        files = {"tls.crt": Path(f"{stem}.crt"), "tls.key": Path(f"{stem}.key"), "ca.crt": self.authority}
        data = {name: base64.b64encode(file.read_bytes()).decode() for name, file in files.items()}
        item: Object = {
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": {"name": secret},
            "data": data,
        }
        if self._api.find("Secret", namespace, secret):
            self._api.patch("Secret", namespace, secret, {"data": data})
        else:
            self._api.create("Secret", namespace, item)


def _openssl(arguments: str) -> None:
    subprocess.run(["openssl", *arguments.split()], check=True, capture_output=True, timeout=60)
