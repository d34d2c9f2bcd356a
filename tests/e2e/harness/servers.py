"""Kafka and PostgreSQL, as scripts/kafka and scripts/postgres start them."""

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from .processes import WAIT_S
from .tools import PROGRAMS, ROOT, java


class Server:
    SCRIPT: str
    # The variable with the address. The header of the script lists the others.
    VARIABLE: str

    def __init__(self, variables: dict[str, str]) -> None:
        self.variables = variables

    @classmethod
    @contextmanager
    def running(cls, *options: str, is_private: bool = False) -> Iterator[Self]:
        """Uses the server that the environment names. Without one, or with `is_private`, it starts a new server."""
        environment = {name: value for name, value in os.environ.items() if not (is_private and name == cls.VARIABLE)}
        # The script stops the server when `cat` loses its input, which also happens if pytest is killed.
        report = f"env | grep -E '^({cls.VARIABLE}|PROCESSION_PGBOUNCER)'; echo ready; exec cat"
        command = [str(ROOT / cls.SCRIPT), "run", *options, "--", "sh", "-c", report]
        with subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as script:
            variables = {}
            for line in script.stdout or ():
                if line == "ready\n":
                    break
                # Maven may have printed something before it.
                if (start := line.find("PROCESSION_")) >= 0:
                    name, _, value = line[start:].rstrip("\n").partition("=")
                    variables[name] = value
            assert cls.VARIABLE in variables, f"{cls.SCRIPT} did not start a server"
            yield cls(variables)

    def variable(self, suffix: str) -> str:
        return self.variables[f"{self.VARIABLE}_{suffix}"]

    def is_controlled(self) -> bool:
        """Whether the script has started it, and so can restart it."""
        return f"{self.VARIABLE}_STATE" in self.variables

    def control(self, *command: str) -> None:
        """Runs a command of the script, such as `restart`."""
        subprocess.run([ROOT / self.SCRIPT, *command, "--state", self.variable("STATE")], check=True)


class Kafka(Server):
    SCRIPT, VARIABLE = "scripts/kafka", "PROCESSION_KAFKA"

    @property
    def brokers(self) -> str:
        return self.variables[self.VARIABLE]

    def log(self, topic: str) -> str:
        return f"kafka://{self.brokers}/{topic}"

    def new_topic(self, partitions: int, *suffixes: str) -> str:
        """Also creates a topic for each suffix. The broker's user `writer` has access to them."""
        name = unique("open-")
        self.tool("create", str(partitions), name, *(name + suffix for suffix in suffixes))
        return name

    def tool(self, *arguments: str) -> list[str]:
        """Runs a command of KafkaTool.java, and returns its output."""
        return self.java(str(PROGRAMS / "KafkaTool.java"), self.brokers, *arguments)

    def java(self, *arguments: str) -> list[str]:
        command = java(Path(self.variable("LIBS")), *arguments)
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()


class Postgres(Server):
    SCRIPT, VARIABLE = "scripts/postgres", "PROCESSION_POSTGRES"

    @property
    def url(self) -> str:
        return self.variables[self.VARIABLE]

    def log(self, name: str) -> str:
        return f"{self.url}?log={name}"

    def database(self, name: str, through_pgbouncer: bool = False) -> str:
        """The URL of another database."""
        server = self.variables["PROCESSION_PGBOUNCER"] if through_pgbouncer else self.url
        return f"{server.rpartition('/')[0]}/{name}"

    def new_database(self, name: str = "", options: str = "") -> str:
        """Returns its URL."""
        name = name or unique("e2e_")
        self.psql(f"CREATE DATABASE {name} {options}")
        return self.database(name)

    def psql(self, *statements: str, url: str = "", options: Sequence[str] = ()) -> list[str]:
        commands = [f"--command={it}" for it in ("SET client_min_messages = error", *statements)]
        return subprocess.check_output([*self.psql_command(url), *commands, *options], text=True).splitlines()

    def psql_command(self, url: str = "") -> list[str]:
        program = f"{self.variable('STATE')}/bin/psql" if self.is_controlled() else "psql"
        return [program, "-XqAt", "--set=ON_ERROR_STOP=1", f"--dbname={url or self.url}"]


def unique(prefix: str) -> str:
    """A name that no other test uses on a shared server."""
    return prefix + os.urandom(4).hex()
