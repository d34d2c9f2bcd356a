"""Runs the receivers of docs/http.md, and the CLI that pushes to them."""

import os
import re
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from kills import ROOT, TARGET, fail, variable

GUIDE = (ROOT / "docs/http.md").read_text()
TOOLS = TARGET / "http-receivers"
NPM_SDK = "cloudevents@10.0.0"
WAIT_S = 120


class Process:
    """A program that can be restarted. Its output is appended to the file `output`."""

    def __init__(self, command: list[str], output: Path, environment: dict[str, str]) -> None:
        self._command, self.output, self._environment = command, output, {**os.environ, **environment}
        self.start()

    def start(self) -> None:
        with self.output.open("ab") as out, self.output.with_suffix(".err").open("ab") as err:
            self._child = subprocess.Popen(
                self._command, cwd=self.output.parent, env=self._environment, stdout=out, stderr=err
            )

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()

    def stop(self, by: signal.Signals = signal.SIGTERM) -> int:
        self._child.send_signal(by)
        return self.wait()

    def wait(self) -> int:
        return self._child.wait(timeout=WAIT_S)

    def is_running(self) -> bool:
        return self._child.poll() is None

    def lines(self) -> list[str]:
        return self.output.read_text().splitlines()

    def errors(self) -> str:
        return self.output.with_suffix(".err").read_text(errors="replace")


class Run:
    """The folder, the port and the processes of one check."""

    def __init__(self, binary: str, stack: ExitStack) -> None:
        self.binary, self.stack = binary, stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="check-http-")))
        (self.folder / "node_modules").symlink_to(TOOLS / "node_modules")
        # The receiver syncs each event, which doubles the time on a disk. Only processes are killed here.
        memory = stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm" if Path("/dev/shm").is_dir() else None))
        (self.folder / "events.db").symlink_to(Path(memory) / "events.db")
        self.processes: list[Process] = []
        # Bound without listening, so that nothing else gets the port while a receiver is down.
        reserved = stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        self.port: int = reserved.getsockname()[1]

    def start(self, command: list[str], **environment: str) -> Process:
        output = self.folder / f"{len(self.processes)}.out"
        process = Process(command, output, {"PORT": str(self.port), **environment})
        self.processes.append(process)
        self.stack.callback(process.kill)
        return process

    def receiver(self, name: str, source: str, **environment: str) -> Process:
        (self.folder / name).write_text(source)
        return self.start([str(TOOLS / "bin/python") if name.endswith(".py") else "node", name], **environment)

    def consumer(self, log: str, name: str, *options: str, scheme: str = "http", **environment: str) -> Process:
        url = f"{scheme}://127.0.0.1:{self.port}/orders"
        return self.start([self.binary, "consume", log, "--subscription", name, "--http", url, *options], **environment)

    def cli(self, *arguments: str, given: str = "") -> None:
        command = [self.binary, *arguments]
        subprocess.run(command, cwd=self.folder, input=given, text=True, stdout=subprocess.DEVNULL, check=True)

    def kafka(self, brokers: str, *arguments: str) -> list[str]:
        """Runs a command of KafkaTool.java, and returns its output."""
        libraries, source = f"{variable('PROCESSION_KAFKA_LIBS')}/*", str(ROOT / "scripts/KafkaTool.java")
        tool = self.start(["java", "-XX:TieredStopAtLevel=1", "-cp", libraries, source, brokers, *arguments])
        self.expect(tool.wait() == 0, f"Kafka to {' '.join(arguments)}")
        return tool.lines()

    def query(self, sql: str) -> list[tuple[str, ...]]:
        """Reads the database of the Python receiver, which may still be creating or recovering it."""
        try:
            with closing(sqlite3.connect(f"file:{self.folder}/events.db?mode=ro", uri=True)) as db:
                return db.execute(sql).fetchall()
        except sqlite3.OperationalError:
            return []

    def post(self, headers: dict[str, str], body: bytes) -> int:
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S)) as connection:
            connection.request("POST", "/orders", body, headers)
            return connection.getresponse().status

    def expect(self, holds: object, what: str) -> None:
        if not holds:
            for process in self.processes:
                print(f"--- {process.output.name}", *process.errors().splitlines()[-15:], sep="\n", file=sys.stderr)
            fail(f"expected {what}")

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + WAIT_S
        while not condition():
            self.expect(time.monotonic() < deadline, f"{what} within {WAIT_S} s")
            time.sleep(0.05)


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def psql(statement: str) -> list[str]:
    command = ["psql", "-XqAt", variable("PROCESSION_POSTGRES"), "-c", "SET client_min_messages = error", "-c", statement]
    return subprocess.check_output(command, text=True).splitlines()


def install() -> None:
    """Installs the versions that the guide names."""
    pip = re.findall(r"^pip install (\S+)$", GUIDE, re.MULTILINE)
    npm = [*re.findall(r"^npm install (\S+)$", GUIDE, re.MULTILINE), NPM_SDK]
    installed = TOOLS / "installed"
    if installed.exists() and installed.read_text().split() == pip + npm:
        return
    subprocess.run([sys.executable, "-m", "venv", TOOLS], check=True)
    subprocess.run([TOOLS / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *pip], check=True)
    subprocess.run(["npm", "install", "--silent", "--no-audit", "--ignore-scripts", "--prefix", TOOLS, *npm], check=True)
    installed.write_text(" ".join(pip + npm))


def block(language: str, word: str = "", guide: str = GUIDE) -> str:
    """The guide's only block in this language that has the word."""
    blocks = re.findall(rf"^```{language}\n(.*?)^```$", guide, re.MULTILINE | re.DOTALL)
    [source] = [it for it in blocks if word in it]
    return str(source)
