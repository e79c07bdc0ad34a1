"""The network between the factory and the hub: a TCP proxy that can be cut."""

import socket
from contextlib import suppress
from threading import Lock, Thread


class Link:
    def __init__(self, hub_port: int) -> None:
        self.is_up = True
        self._hub_port = hub_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets: set[socket.socket] = set()
        self._lock = Lock()
        self.port: int = self._listener.getsockname()[1]
        Thread(target=self._accept, daemon=True).start()

    def toggle(self) -> None:
        with self._lock:
            self.is_up = not self.is_up
            for connection in self._sockets:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        while True:
            Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, leaf: socket.socket) -> None:
        with suppress(OSError), leaf, socket.create_connection(("127.0.0.1", self._hub_port)) as hub:
            with self._lock:
                if not self.is_up:
                    return
                self._sockets |= {leaf, hub}
            downstream = Thread(target=copy, args=[hub, leaf], daemon=True)
            downstream.start()
            copy(leaf, hub)
            downstream.join()
            with self._lock:
                self._sockets -= {leaf, hub}


def copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
