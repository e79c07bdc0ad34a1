"""Stands in for load balancers, node ports and external-dns, for the Kafka Services of one namespace."""

import socket
import threading
from contextlib import suppress
from typing import Self

from api import Api
from network import PUBLIC, ready_addresses

HOSTNAME = "external-dns.alpha.kubernetes.io/hostname"
ADDRESSES = [f"{PUBLIC}.{number}" for number in range(100, 120)]
FREE = list(ADDRESSES)


class Balancers:
    def __init__(self, api: Api, namespace: str) -> None:
        self._api, self._namespace = api, namespace
        self._listeners: list[socket.socket] = []
        # The public DNS records, in the format of /etc/hosts.
        self.hosts = ""

    def __enter__(self) -> Self:
        for service in self._api.list("Service", self._namespace):
            name, kind = service["metadata"]["name"], service["spec"]["type"]
            if kind == "ClusterIP":
                continue
            (port,) = service["spec"]["ports"]
            address = ("", port["nodePort"]) if kind == "NodePort" else (FREE.pop(), port["port"])
            listener = socket.create_server(address)
            self._listeners.append(listener)
            threading.Thread(target=self._accept, args=(listener, name, port["port"]), daemon=True).start()
            if kind == "LoadBalancer":
                status = {"loadBalancer": {"ingress": [{"ip": address[0]}]}}
                self._api.patch("Service", self._namespace, name, {"status": status}, "/status")
                if host := service["metadata"]["annotations"].get(HOSTNAME):
                    self.hosts += f"{address[0]} {host}\n"
        return self

    def __exit__(self, *_: object) -> None:
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def _accept(self, listener: socket.socket, service: str, port: int) -> None:
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                threading.Thread(target=self._forward, args=(client, service, port), daemon=True).start()

    def _forward(self, client: socket.socket, service: str, port: int) -> None:
        with client, suppress(OSError):
            (address,) = ready_addresses(self._api, self._namespace, service)
            with socket.create_connection((address, port)) as pod:
                replies = threading.Thread(target=_copy, args=(pod, client), daemon=True)
                replies.start()
                _copy(client, pod)
                replies.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)
