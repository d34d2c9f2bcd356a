#!/usr/bin/env python3
"""Checks the dashboard and the alert rules in ops/ with a real Prometheus. It takes about 70 s.

    scripts/check-monitoring [--binary PATH]

Prometheus loads the unchanged rules and scrapes the `incidents` example, in which one key of 32 partitions hangs.
It also scrapes the `held_outbox` example, which must be in the same folder, and the tenants of `--webhooks`.
Only that partition may fire, and every dashboard query must return a number. `promtool test rules` covers the
alerts that take longer or that the example does not cause. Installs Prometheus with apt if it is missing.

Last line: queries=N stuck_partition=N   Exit code 1 if a check fails.
"""

import argparse
import json
import math
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
OPS = ROOT / "ops"
PARTITIONS = 32
PARTITION = "messaging_destination_partition_id"
VARIABLES = {"$subscription": ".+", "$log": ".+", "$__rate_interval": "30s"}
# The example also has a parked group. Its outage and its hot key are too short to fire.
EXPECTED_ALERTS = {"ProcessionPartitionStuck", "ProcessionGroupsHeld", "ProcessionOutboxKeysHeld", "ProcessionVersionsFailed"}
# Ignores any proxy in the environment.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class CheckError(Exception):
    pass


class Child:
    """A process whose output goes to a file."""

    def __init__(self, command: list[str], log: Path) -> None:
        self.log = log
        # A killed process leaves its temporary files behind.
        env = {**os.environ, "TMPDIR": str(log.parent)}
        with log.open("wb") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT, env=env)

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise CheckError(f"{self.log.stem} exited with code {self.process.returncode}")

    def wait_for(self, pattern: str) -> str:
        """The first group of the pattern, once the process has printed it."""
        deadline = time.monotonic() + 60
        while not (found := re.search(pattern, self.log.read_text(errors="replace"))):
            self.check_running()
            if time.monotonic() > deadline:
                raise CheckError(f"{self.log.stem} did not print {pattern!r} within 60 s")
            time.sleep(0.1)
        return found[1]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--binary", type=Path, help="the built example [default: build a debug one]")
    binary = parser.parse_args().binary
    try:
        install_prometheus()
        subprocess.run(["promtool", "test", "rules", OPS / "alerts.test.yml"], check=True)
        check_throughput()
        check(binary or build())
    except (CheckError, OSError, subprocess.CalledProcessError) as error:
        print(f"check-monitoring: {error}", file=sys.stderr)
        return 1
    return 0


def install_prometheus() -> None:
    if shutil.which("prometheus") and shutil.which("promtool"):
        return
    subprocess.run(["apt-get", "update", "-q"], check=True)
    subprocess.run(["apt-get", "install", "-y", "-q", "--no-install-recommends", "prometheus"], check=True)


def build() -> Path:
    command = ["cargo", "build", "--features", "admin,sqlite", "--example", "incidents", "--example", "held_outbox"]
    command.append("--message-format=json-render-diagnostics")
    lines = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout.splitlines()
    return Path([path for line in lines if (path := json.loads(line).get("executable"))][-1]).with_name("incidents")


def check_throughput() -> None:
    """Evaluates the dashboard's send rates on 1 successful and 2 failed sends a second."""
    panels = json.loads((OPS / "dashboard.json").read_text())["panels"]
    queries = {target.get("legendFormat"): target["expr"] for it in panels for target in it.get("targets", [])}
    name = 'messaging_client_sent_messages{messaging_destination_name="orders"'
    series = [
        {"series": name + "}", "values": "0+10x9"},
        {"series": name + ', error_type="full"}', "values": "0+20x9"},
    ]
    cases = [
        {"expr": expand(queries.get(legend, "vector(0)")), "eval_time": "1m", "exp_samples": [{"value": rate}]}
        for legend, rate in [("sent", 1), ("failed sends", 2)]
    ]
    with tempfile.TemporaryDirectory(prefix="monitoring-") as work:
        path = Path(work) / "throughput.yml"
        path.write_text(json.dumps({"tests": [{"interval": "10s", "input_series": series, "promql_expr_test": cases}]}))
        subprocess.run(["promtool", "test", "rules", path], check=True)


def expand(expression: str) -> str:
    for name, value in VARIABLES.items():
        expression = expression.replace(name, value)
    return expression


def check(binary: Path) -> None:
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="monitoring-")))
        command = [str(binary.resolve()), "--dir", str(work / "demo"), "--admin", "127.0.0.1:0", "--hang"]
        demo = stack.enter_context(running([*command, "--partitions", str(PARTITIONS)], work / "demo.log"))
        relay = stack.enter_context(running([str(binary.resolve().with_name("held_outbox"))], work / "relay.log"))
        targets = [it.wait_for(r"admin: http://([^/]+)/") for it in (demo, relay)]
        command = [str(binary.resolve()), "--dir", str(work / "tenants"), "--admin", "127.0.0.1:0", "--webhooks"]
        tenants = stack.enter_context(running(command, work / "tenants.log")).wait_for(r"admin: http://([^/]+)/")
        stuck = demo.wait_for(r"hang: \S+ in partition (\d+)\n")
        prometheus = stack.enter_context(running(prometheus_command(work, targets, tenants), work / "prometheus.log"))
        address = prometheus.wait_for(r'Listening on"? address=(127\.0\.0\.1:\d+)\s')
        prometheus.wait_for("(Server is ready)")

        wait_for_alerts(address, [demo, relay, prometheus])
        check_alerts(address, stuck)
        print(f"queries={check_dashboard(address)} stuck_partition={stuck}")


@contextmanager
def running(command: list[str], log: Path) -> Iterator[Child]:
    child = Child(command, log)
    try:
        yield child
    except Exception:
        print(f"== {log.name}", *log.read_text(errors="replace").splitlines()[-20:], sep="\n", file=sys.stderr)
        raise
    finally:
        child.process.kill()
        child.process.wait()


def prometheus_command(work: Path, targets: list[str], tenants: str) -> list[str]:
    # The other series of that process would fire more alerts.
    only_waiting = {"source_labels": ["__name__"], "regex": "procession_tenants_waiting", "action": "keep"}
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(OPS / "alerts.yml")],
        "scrape_configs": [
            {"job_name": "demo", "static_configs": [{"targets": targets}]},
            {
                "job_name": "tenants",
                "static_configs": [{"targets": [tenants]}],
                "metric_relabel_configs": [only_waiting],
            },
        ],
    }
    # JSON is valid YAML.
    (work / "prometheus.yml").write_text(json.dumps(config))
    return [
        "prometheus",
        f"--config.file={work / 'prometheus.yml'}",
        f"--storage.tsdb.path={work / 'data'}",
        "--web.listen-address=127.0.0.1:0",
    ]


def wait_for_alerts(address: str, children: list[Child]) -> None:
    deadline = time.monotonic() + 110
    while missing := EXPECTED_ALERTS - {alert["alertname"] for alert in fired(address)}:
        for child in children:
            child.check_running()
        if time.monotonic() > deadline:
            raise CheckError(f"these alerts did not fire within 110 s: {sorted(missing)}")
        time.sleep(1)
    # Another partition that is stuck from the start would fire within one more publication.
    time.sleep(4)


def fired(address: str) -> list[dict[str, str]]:
    """The labels of every alert that has fired so far."""
    return [it["metric"] for it in query(address, 'last_over_time(ALERTS{alertstate="firing"}[1h])')]


def check_alerts(address: str, stuck: str) -> None:
    owned = len(query(address, "procession_partition_owned == 1"))
    if owned != PARTITIONS:
        raise CheckError(f"{owned} partitions are reported, expected {PARTITIONS}")
    alerts = fired(address)
    if unexpected := [it for it in alerts if it["alertname"] not in EXPECTED_ALERTS]:
        raise CheckError(f"unexpected alerts: {unexpected}")
    partitions = [it[PARTITION] for it in alerts if PARTITION in it]
    if partitions != [stuck]:
        raise CheckError(f"partitions {partitions} fired, expected only {stuck}")
    for name in sorted(set(re.findall(r"\b(procession_\w+)[ \[{)\n]", (OPS / "alerts.yml").read_text()))):
        if not query(address, f'{{__name__="{name}"}} or {{{name}=~".+"}}'):
            raise CheckError(f"the rules use {name}, which is neither a metric nor a label")
    if not query(address, "max_over_time(procession_consumer_circuit_open[1h]) == 1"):
        raise CheckError("the outage did not show as an open circuit breaker")


def check_dashboard(address: str) -> int:
    """Returns the number of queries."""
    dashboard = json.loads((OPS / "dashboard.json").read_text())
    queries = [(it["title"], target["expr"]) for it in dashboard["panels"] for target in it.get("targets", [])]
    for variable in dashboard["templating"]["list"]:
        if found := re.fullmatch(r"label_values\((\w+), (\w+)\)", variable["query"]):
            queries.append((variable["name"], f'{found[1]}{{{found[2]}!=""}}'))
    for title, expression in queries:
        expanded = expand(expression)
        values = [float(it["value"][1]) for it in query(address, expanded)]
        if not values or not all(map(math.isfinite, values)):
            raise CheckError(f"{title}: {expanded} returned {values or 'no data'}")
    return len(queries)


def query(address: str, expression: str) -> list[dict[str, Any]]:
    url = f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
    try:
        with HTTP.open(url, timeout=30) as response:
            return list(json.load(response)["data"]["result"])
    except urllib.error.HTTPError as error:
        raise CheckError(f"Prometheus refused {expression}: {error.read().decode()}") from error


if __name__ == "__main__":
    sys.exit(main())
