"""An HTTP client, and a service that records what the CLI pushes."""

import json
import select
import socket
import ssl
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from .processes import WAIT_S


@dataclass
class Request:
    log: str | None
    key: str | None
    body: bytes
    attempt: str | None
    connection: socket.socket

    def is_closed_within(self, seconds: float) -> bool:
        """Waits for the client to close the connection. It sends nothing else before the response."""
        poll = select.poll()
        poll.register(self.connection, select.POLLIN)
        return bool(poll.poll(seconds * 1000))


@dataclass
class Response:
    status: int
    text: str

    def json(self) -> Any:
        return json.loads(self.text)


def fetch(address: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> Response:
    """Sends a GET to HOST:PORT, or a POST if there is a body. It ignores any proxy in the environment."""
    with closing(HTTPConnection(address, timeout=30 if body is None else WAIT_S)) as connection:
        connection.request("GET" if body is None else "POST", path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.read().decode())


@contextmanager
def serving(
    port: int,
    status_of: Callable[[Request], int] = lambda _: 204,
    keep_alive: bool = False,
    tls: Callable[[], ssl.SSLContext] | None = None,
) -> Iterator[list[Request]]:
    """Yields the list to which accepted requests are added. `tls` is called for each connection."""
    accepted: list[Request] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1" if keep_alive else "HTTP/1.0"

        def setup(self) -> None:
            if tls:
                self.request = tls().wrap_socket(self.request, server_side=True)
            super().setup()

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            log, key, attempt = (self.headers[name] for name in ("ce-log", "ce-partitionkey", "ce-attempt"))
            request = Request(log, key, body, attempt, self.connection)
            if (status := status_of(request)) == 204:
                accepted.append(request)
            self.send_response_only(status)
            self.end_headers()

    class Service(ThreadingHTTPServer):
        request_queue_size = 256

        def handle_error(self, request: Any, client_address: Any) -> None:
            # Failed handshakes are expected, and so are requests that the client has cancelled.
            if not tls and not isinstance(sys.exception(), ConnectionError):
                super().handle_error(request, client_address)

    with Service(("127.0.0.1", port), Handler) as service:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        try:
            yield accepted
        finally:
            service.shutdown()
