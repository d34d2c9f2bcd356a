"""A loopback proxy that cuts one member off from its server, while the member keeps running.

It can also imitate the gateway of a hosted Kafka service.
"""

import math
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal

from .metadata import without_replicas

# Kafka's API keys.
METADATA = 3
OFFSET_COMMIT, OFFSET_FETCH, JOIN_GROUP, HEARTBEAT, LEAVE_GROUP, SYNC_GROUP, DESCRIBE_GROUPS = 8, 9, 11, 12, 13, 14, 15
CONSUMER_GROUP_HEARTBEAT, CONSUMER_GROUP_DESCRIBE = 68, 69
# A commit renews the session as a heartbeat does, so a member whose commits arrive stays in the group.
MEMBERSHIP = {JOIN_GROUP, HEARTBEAT, LEAVE_GROUP, SYNC_GROUP, CONSUMER_GROUP_HEARTBEAT, OFFSET_COMMIT}
# A cut with one of these scopes affects each connection that has carried such a request.
REQUESTS = {
    "coordinator": MEMBERSHIP | {OFFSET_FETCH, DESCRIBE_GROUPS, CONSUMER_GROUP_DESCRIBE},
    "membership": MEMBERSHIP,
}

Fault = Literal["hang", "close"]
Scope = Literal["everything", "coordinator", "membership"]


@dataclass(eq=False)
class Connection:
    client: socket.socket
    server: socket.socket
    # The server's port.
    port: int
    # The API keys of all its requests, and of the unanswered ones by their correlation ids.
    apis: set[int] = field(default_factory=set)
    unanswered: dict[bytes, int] = field(default_factory=dict)
    metadata_version: int = 0
    # When it last passed something on.
    used_at: float = field(default_factory=time.monotonic)

    def shut_down(self) -> None:
        for end in (self.client, self.server):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Proxy:
    """Stands in for the servers on these ports of 127.0.0.1. For Kafka, it replaces the addresses in the responses.

    With `hides_replicas`, metadata lists leaders but no replicas. A connection that was idle for `drops_idle_s` passes
    nothing on any more, and is not closed.
    """

    def __init__(
        self, ports: list[int], is_kafka: bool, hides_replicas: bool = False, drops_idle_s: float = math.inf
    ) -> None:
        self._is_kafka = is_kafka
        self._hides_replicas = hides_replicas
        self._drops_idle_s = drops_idle_s
        # How many messages were sent on dropped connections.
        self.lost = 0
        self._listeners = {port: socket.create_server(("127.0.0.1", 0)) for port in ports}
        self._own_ports = {port: int(listener.getsockname()[1]) for port, listener in self._listeners.items()}
        # Guards the fields below, and the requests of each connection.
        self._changed = threading.Condition()
        self._connections: set[Connection] = set()
        self._fault: Fault | None = None
        self._scope: Scope = "everything"
        self._port: int | None = None
        for port in ports:
            spawn(self._accept, port)

    def redirect(self, url: str) -> str:
        """Returns the URL with the proxy in place of the servers."""
        for port, own in self._own_ports.items():
            url = url.replace(f"127.0.0.1:{port}", f"127.0.0.1:{own}")
        return url

    def cut(self, fault: Fault, scope: Scope = "everything", port: int | None = None) -> None:
        """Also affects new connections. One that hangs passes nothing on, not even that its peer has closed it.

        With `port`, only that server is out of reach.
        """
        with self._changed:
            self._fault, self._scope, self._port = fault, scope, port
            for connection in self._connections:
                if self._fault_of(connection) == "close":
                    connection.shut_down()
            self._changed.notify_all()

    def restore(self) -> None:
        """Delivers what was held, as TCP does after an outage of the network."""
        with self._changed:
            self._fault = None
            self._changed.notify_all()

    def is_joining(self) -> bool:
        """Whether the member waits for the answer to a JoinGroup."""
        with self._changed:
            return any(JOIN_GROUP in connection.unanswered.values() for connection in self._connections)

    def close(self) -> None:
        self.cut("close")
        for listener in self._listeners.values():
            # Closing alone would not wake the thread in `accept`.
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def _accept(self, port: int) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listeners[port].accept()
                spawn(self._serve, Connection(client, socket.socket(), port))

    def _serve(self, connection: Connection) -> None:
        with self._changed:
            self._connections.add(connection)
        with connection.client, connection.server, suppress(OSError):
            if self._may_pass(connection):
                connection.server.connect(("127.0.0.1", connection.port))
                responses = spawn(self._forward, connection, connection.server, connection.client)
                self._forward(connection, connection.client, connection.server)
                responses.join()
        with self._changed:
            self._connections.remove(connection)

    def _forward(self, connection: Connection, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := self._read(connection, source):
                if not self._may_pass(connection):
                    break
                if time.monotonic() - connection.used_at > self._drops_idle_s:
                    self.lost += 1
                    continue
                connection.used_at = time.monotonic()
                target.sendall(data)
        self._may_pass(connection)
        connection.shut_down()

    def _read(self, connection: Connection, source: socket.socket) -> bytes:
        """Returns no bytes at the end of the stream."""
        if not self._is_kafka:
            return source.recv(65536)
        size = read_exactly(source, 4)
        if not (frame := read_exactly(source, int.from_bytes(size))):
            return b""
        with self._changed:
            if source is connection.client:
                api = int.from_bytes(frame[:2])
                connection.apis.add(api)
                connection.unanswered[frame[4:8]] = api
                if api == METADATA:
                    connection.metadata_version = int.from_bytes(frame[2:4])
            else:
                if connection.unanswered.pop(frame[:4], None) == METADATA and self._hides_replicas:
                    frame = without_replicas(frame, connection.metadata_version)
                for port, own in self._own_ports.items():
                    frame = frame.replace(b"127.0.0.1" + port.to_bytes(4), b"127.0.0.1" + own.to_bytes(4))
        return len(frame).to_bytes(4) + frame

    def _may_pass(self, connection: Connection) -> bool:
        """Waits while the connection hangs."""
        with self._changed:
            self._changed.wait_for(lambda: self._fault_of(connection) != "hang")
            return self._fault_of(connection) is None

    def _fault_of(self, connection: Connection) -> Fault | None:
        is_affected = self._scope == "everything" or connection.apis & REQUESTS[self._scope]
        return self._fault if is_affected and self._port in (None, connection.port) else None


def read_exactly(source: socket.socket, count: int) -> bytes:
    """Returns no bytes if the stream ends first."""
    data = bytearray()
    while len(data) < count:
        if not (part := source.recv(count - len(data))):
            return b""
        data += part
    return bytes(data)


def spawn(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread
