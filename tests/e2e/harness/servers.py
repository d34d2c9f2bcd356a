"""Kafka and PostgreSQL, as scripts/kafka and scripts/postgres start them."""

import importlib
import os
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Self

from .processes import WAIT_S, wait_until
from .tools import PROGRAMS, ROOT, java

# The linters run without this package.
ADMIN = importlib.import_module("confluent_kafka.admin")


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


@dataclass(frozen=True)
class GroupState:
    members: int
    is_stable: bool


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

    def create(self, topic: str, partitions: int, settings: dict[str, str]) -> None:
        self._admin.create_topics([ADMIN.NewTopic(topic, partitions, config=settings)])[topic].result()
        wait_until(lambda: topic in self.topics(), f"the topic {topic}")

    def grow(self, topic: str, partitions: int) -> None:
        self._admin.create_partitions([ADMIN.NewPartitions(topic, partitions)])[topic].result()

    def delete(self, topic: str) -> None:
        self._admin.delete_topics([topic])[topic].result()
        wait_until(lambda: topic not in self.topics(), f"the deletion of {topic}")

    def topics(self) -> set[str]:
        """Asks for all, which creates none."""
        return set(self._admin.list_topics(timeout=WAIT_S).topics)

    def own_settings(self, topic: str) -> dict[str, str]:
        """Those that the topic does not inherit."""
        resource = ADMIN.ConfigResource(ADMIN.ResourceType.TOPIC, topic)
        entries = self._admin.describe_configs([resource])[resource].result()
        source = ADMIN.ConfigSource.DYNAMIC_TOPIC_CONFIG.value
        return {name: entry.value for name, entry in entries.items() if entry.source == source}

    def allow(self, user: str, kind: str, name: str, operation: str) -> None:
        """Takes the words of kafka-acls.sh, such as `User:reader`, `topic`, `orders` and `DescribeConfigs`."""
        operations = {known.name.replace("_", ""): known for known in ADMIN.AclOperation}
        resource = (ADMIN.ResourceType[kind.upper()], name, ADMIN.ResourcePatternType.LITERAL)
        rule = ADMIN.AclBinding(*resource, user, "*", operations[operation.upper()], ADMIN.AclPermissionType.ALLOW)
        self._admin.create_acls([rule])[rule].result()

    def new_replicated_topic(self, partitions: int) -> str:
        """It has a replica on each broker."""
        name = unique("open-")
        self._admin.create_topics([ADMIN.NewTopic(name, partitions)], operation_timeout=WAIT_S)[name].result()
        wait_until(lambda: self.is_in_sync(name), f"the leaders of {name}")
        return name

    def is_in_sync(self, topic: str | None = None) -> bool:
        """Whether all replicas of that topic are, or those of all topics."""
        topics = self._admin.list_topics(topic, WAIT_S).topics.values()
        partitions = [partition for it in topics for partition in it.partitions.values()]
        return bool(partitions) and all(it.leader >= 0 and len(it.isrs) == len(it.replicas) for it in partitions)

    def configure_group(self, group: str, settings: dict[str, int]) -> None:
        operation = ADMIN.AlterConfigOpType.SET
        entries = [ADMIN.ConfigEntry(name, str(it), incremental_operation=operation) for name, it in settings.items()]
        resource = ADMIN.ConfigResource(ADMIN.ResourceType.GROUP, group, incremental_configs=entries)
        self._admin.incremental_alter_configs([resource])[resource].result()

    def describe_group(self, group: str) -> GroupState:
        description = self._admin.describe_consumer_groups([group])[group].result()
        return GroupState(len(description.members), description.state.name == "STABLE")

    @cached_property
    def _admin(self) -> Any:
        return ADMIN.AdminClient({"bootstrap.servers": self.brokers, "log_level": 0})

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

    def restart_in(self, seconds: float) -> float:
        """Shuts down, and starts again so that the outage lasts about that long. Returns how long it has lasted."""
        state = Path(self.variable("STATE"))
        home = (state / "home").resolve()

        def pg_ctl(*arguments: str) -> None:
            command = [str((state / "bin").resolve() / "pg_ctl"), "--pgdata=data", "--silent", "--wait", *arguments]
            subprocess.run(command, cwd=home, user=home.stat().st_uid, stdin=subprocess.DEVNULL, check=True)

        began = time.monotonic()
        pg_ctl("stop", "--mode=fast")
        time.sleep(max(0, began + seconds - time.monotonic()))
        # Unlike `start`, this uses the options of the last start.
        pg_ctl("restart", "--log=postgres.log")
        return time.monotonic() - began

    def psql(self, *statements: str, url: str = "", options: Sequence[str] = ()) -> list[str]:
        commands = [f"--command={it}" for it in ("SET client_min_messages = error", *statements)]
        return subprocess.check_output([*self.psql_command(url), *commands, *options], text=True).splitlines()

    def psql_command(self, url: str = "") -> list[str]:
        program = f"{self.variable('STATE')}/bin/psql" if self.is_controlled() else "psql"
        return [program, "-XqAt", "--set=ON_ERROR_STOP=1", f"--dbname={url or self.url}"]


def unique(prefix: str) -> str:
    """A name that no other test uses on a shared server."""
    return prefix + os.urandom(4).hex()
