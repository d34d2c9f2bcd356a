"""The folder, the ports, the processes and the servers of one test."""

import os
import socket
import sqlite3
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import Any

from .effects import read_sqlite
from .guides import HTTP_GUIDE
from .processes import Process
from .servers import Kafka, Postgres, unique
from .tools import TOOLS, npm_install, pip_install
from .web import Request, serving

BACKENDS = ["file", "postgres", "kafka"]


class Run:
    """`stack` removes everything after the test. `fixture` gets a build or a server when the test first uses it."""

    def __init__(self, cli: Path, stack: ExitStack, fixture: Callable[[str], Any]) -> None:
        self.binary, self.stack, self._fixture = str(cli), stack, fixture
        self.folder = self.new_folder()
        (self.folder / "node_modules").symlink_to(TOOLS / "node_modules")
        self.processes: list[Process] = []
        # Where the test's receiver listens.
        self.port = self.free_port()
        path = f"{cli.parent}:{TOOLS / 'bin'}:{os.environ['PATH']}"
        self.environment = {**os.environ, "PORT": str(self.port), "PATH": path}

    @cached_property
    def kafka(self) -> Kafka:
        server: Kafka = self._fixture("shared_kafka")
        return server

    @cached_property
    def postgres(self) -> Postgres:
        server: Postgres = self._fixture("shared_postgres")
        return server

    def private_kafka(self, *options: str) -> Kafka:
        """A new cluster, for a test that would damage the shared one or needs other options."""
        return self.stack.enter_context(Kafka.running(*options, is_private=True))

    def private_postgres(self, *options: str) -> Postgres:
        return self.stack.enter_context(Postgres.running(*options, is_private=True))

    def new_log(self, backend: str, *suffixes: str) -> str:
        """The address of an unused log, also with each suffix. Only Kafka's are created, with four partitions."""
        if backend == "kafka":
            return self.kafka.log(self.kafka.new_topic(4, *suffixes))
        return unique("log-") if backend == "file" else self.postgres.log(unique("log-"))

    def new_folder(self, within: str | None = None) -> Path:
        folder = tempfile.TemporaryDirectory(prefix="e2e-", dir=within, ignore_cleanup_errors=True)
        return Path(self.stack.enter_context(folder))

    def free_port(self) -> int:
        """It stays bound without listening: a server can use it, and nothing else gets it while that server is down."""
        reserved = self.stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return int(reserved.getsockname()[1])

    def free_address(self) -> str:
        return f"127.0.0.1:{self.free_port()}"

    def example(self, name: str) -> str:
        return str(self._fixture("built") / "examples" / name)

    def start(self, command: list[str], given: str = "", **environment: str) -> Process:
        """`given` is its standard input."""
        process = Process(command, self.folder / f"{len(self.processes)}.out", self.environment | environment, given)
        self.processes.append(process)
        self.stack.callback(process.close)
        return process

    def cli(self, *arguments: str, given: str = "", code: int = 0) -> Process:
        """Runs the CLI to its end."""
        return self.start([self.binary, *arguments], given).ended(code)

    def shell(self, script: str, code: int = 0, /, **environment: str) -> Process:
        """Runs commands to their end, with the CLI on the path."""
        return self.start(["bash", "-euo", "pipefail", "-c", script], **environment).ended(code)

    def consumer(self, log: str, name: str, *options: str, scheme: str = "http", **environment: str) -> Process:
        """Starts the CLI, which pushes to `port`."""
        url = f"{scheme}://127.0.0.1:{self.port}/orders"
        return self.start([self.binary, "consume", log, "--subscription", name, "--http", url, *options], **environment)

    def serve(self, status_of: Callable[[Request], int]) -> list[Request]:
        """Answers on `port`. Returns the list to which accepted requests are added."""
        return self.stack.enter_context(serving(self.port, status_of))

    def node_receiver(self, name: str, source: str, **environment: str) -> Process:
        npm_install(*HTTP_GUIDE.packages("npm"))
        (self.folder / name).write_text(source)
        return self.start(["node", name], **environment)

    def python_receiver(self) -> Process:
        """Starts the Python receiver of docs/http.md."""
        pip_install(*HTTP_GUIDE.packages("pip"))
        # The receiver syncs each event, which doubles the time on a disk. Only processes are killed here.
        memory = self.new_folder("/dev/shm" if Path("/dev/shm").is_dir() else None)
        (self.folder / "events.db").symlink_to(memory / "events.db")
        (self.folder / "receiver.py").write_text(HTTP_GUIDE.block("python"))
        return self.start([sys.executable, "receiver.py"])

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        """Reads the database of the Python receiver, which may still be creating or recovering it."""
        try:
            return read_sqlite(self.folder / "events.db", sql)
        except sqlite3.OperationalError:
            return []
