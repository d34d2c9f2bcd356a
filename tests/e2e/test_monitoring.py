"""The dashboard and the alert rules in ops/, with a real Prometheus."""

import json
import math
import re
import subprocess
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from harness.processes import Process
from harness.run import Run
from harness.tools import ROOT, apt_install
from harness.web import fetch

OPS = ROOT / "ops"
PARTITIONS = 32
PARTITION = "messaging_destination_partition_id"
VARIABLES = {"$subscription": ".+", "$log": ".+", "$__rate_interval": "30s"}
# The example also has a parked group. Its outage and its hot key are too short to fire.
TOKEN = "0123456789abcdef0123456789abcdef"
EXPECTED_ALERTS = {
    "ProcessionPartitionStuck",
    "ProcessionGroupsHeld",
    "ProcessionOutboxKeysHeld",
    "ProcessionVersionsFailed",
}


@pytest.fixture(autouse=True)
def install_prometheus() -> None:
    apt_install("promtool", "prometheus")
    apt_install("prometheus", "prometheus")


@pytest.mark.ci
def test_the_alerts_pass_their_rule_tests() -> None:
    """They cover the alerts that take longer, or that the examples do not cause."""
    subprocess.run(["promtool", "test", "rules", OPS / "alerts.test.yml"], check=True)


def test_the_dashboard_separates_sent_and_failed_records(tmp_path: Path) -> None:
    """Evaluates the dashboard's send rates on 1 successful and 2 failed sends a second."""
    panels = json.loads((OPS / "dashboard.json").read_text())["panels"]
    queries = {target.get("legendFormat"): target["expr"] for it in panels for target in it.get("targets", [])}
    name = 'messaging_client_sent_messages{messaging_destination_name="orders"'
    series = [{"series": name + "}", "values": "0+10x9"}, {"series": name + ', error_type="full"}', "values": "0+20x9"}]
    cases = [
        {"expr": expand(queries.get(legend, "vector(0)")), "eval_time": "1m", "exp_samples": [{"value": rate}]}
        for legend, rate in [("sent", 1), ("failed sends", 2)]
    ]
    path = tmp_path / "throughput.yml"
    path.write_text(json.dumps({"tests": [{"interval": "10s", "input_series": series, "promql_expr_test": cases}]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)


def expand(expression: str) -> str:
    for name, value in VARIABLES.items():
        expression = expression.replace(name, value)
    return expression


def test_only_the_stuck_partition_fires_and_every_panel_has_data(run: Run) -> None:
    """Prometheus scrapes `incidents` with one hung key, its tenants of `--webhooks`, and `held_outbox`."""
    # A killed process leaves its temporary files behind.
    run.environment["TMPDIR"] = str(run.folder)
    run.environment["PROCESSION_ADMIN_TOKEN"] = TOKEN
    incidents, admin = [run.example("incidents"), "--admin", "127.0.0.1:0"], r"admin: http://([^/]+)/"
    demo = run.start([*incidents, "--dir", str(run.folder / "demo"), "--hang", "--partitions", str(PARTITIONS)])
    relay = run.start([run.example("held_outbox")])
    targets = [it.printed(admin) for it in (demo, relay)]
    tenants = run.start([*incidents, "--dir", str(run.folder / "tenants"), "--webhooks"]).printed(admin)
    stuck = demo.printed(r"hang: \S+ in partition (\d+)\n")
    prometheus = run.start(prometheus_command(run.folder, targets, tenants))
    address = prometheus.printed(r'Listening on"? address=(127\.0\.0\.1:\d+)\s')
    prometheus.printed("(Server is ready)")

    wait_for_alerts(address, [demo, relay, prometheus])
    check_alerts(address, stuck)
    print(f"queries={check_dashboard(address)} stuck_partition={stuck}")


def prometheus_command(work: Path, targets: list[str], tenants: str) -> list[str]:
    # The other series of that process would fire more alerts.
    only_waiting = {"source_labels": ["__name__"], "regex": "procession_tenants_waiting", "action": "keep"}
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(OPS / "alerts.yml")],
        "scrape_configs": [
            {"job_name": "demo", "authorization": {"credentials": TOKEN}, "static_configs": [{"targets": targets}]},
            {
                "job_name": "tenants",
                "authorization": {"credentials": TOKEN},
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


def wait_for_alerts(address: str, children: list[Process]) -> None:
    deadline = time.monotonic() + 110
    while missing := EXPECTED_ALERTS - {alert["alertname"] for alert in fired(address)}:
        assert all(it.is_running() for it in children), "expected all processes to keep running"
        assert time.monotonic() <= deadline, f"these alerts did not fire within 110 s: {sorted(missing)}"
        time.sleep(1)
    # Another partition that is stuck from the start would fire within one more publication.
    time.sleep(4)


def fired(address: str) -> list[dict[str, str]]:
    """The labels of every alert that has fired so far."""
    return [it["metric"] for it in query(address, 'last_over_time(ALERTS{alertstate="firing"}[1h])')]


def check_alerts(address: str, stuck: str) -> None:
    owned = len(query(address, "procession_partition_owned == 1"))
    assert owned == PARTITIONS, f"{owned} partitions are reported, expected {PARTITIONS}"
    alerts = fired(address)
    unexpected = [it for it in alerts if it["alertname"] not in EXPECTED_ALERTS]
    assert not unexpected, f"unexpected alerts: {unexpected}"
    partitions = [it[PARTITION] for it in alerts if PARTITION in it]
    assert partitions == [stuck], f"partitions {partitions} fired, expected only {stuck}"
    for name in sorted(set(re.findall(r"\b(procession_\w+)[ \[{)\n]", (OPS / "alerts.yml").read_text()))):
        assert query(address, f'{{__name__="{name}"}} or {{{name}=~".+"}}'), (
            f"the rules use {name}, which is neither a metric nor a label"
        )
    assert query(address, "max_over_time(procession_consumer_circuit_open[1h]) == 1"), (
        "the outage did not show as an open circuit breaker"
    )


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
        assert values and all(map(math.isfinite, values)), f"{title}: {expanded} returned {values or 'no data'}"
    return len(queries)


def query(address: str, expression: str) -> list[dict[str, Any]]:
    response = fetch(address, f"/api/v1/query?{urlencode({'query': expression})}")
    assert response.status == 200, f"Prometheus refused {expression}: {response.text}"
    return list(response.json()["data"]["result"])
