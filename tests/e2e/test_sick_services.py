"""Pushes to slow, dead or crashing services: nginx, gunicorn, Express and FastAPI in their default settings.

The tests mostly wait. With `-n 12` they run at once, for 6 to 20 minutes.
"""

import json
import time
from typing import Any
from urllib.parse import quote

import pytest
from harness.processes import Process, wait_until
from harness.run import BACKENDS, Run
from harness.tools import ROOT, apt_unpack, pip_install
from harness.web import fetch

WSGI = """
import os, time
def app(request, respond):
    request["wsgi.input"].read()
    time.sleep(float(os.environ["WORK"]))
    print(request["HTTP_CE_PARTITIONKEY"], flush=True)
    respond("204 No Content", [])
    return []
"""
WSGI_BATCHES = """
import json, time
def app(request, respond):
    events = json.load(request["wsgi.input"])
    time.sleep(0.4 * len(events))
    respond("200 OK", [])
    return [json.dumps({"statuses": [{"recordid": it["recordid"], "status": 200} for it in events]}).encode()]
"""
FASTAPI = """
import os
from fastapi import FastAPI, Header
from psycopg2.pool import ThreadedConnectionPool
app, pool = FastAPI(), ThreadedConnectionPool(4, 4, os.environ["PROCESSION_POSTGRES"])
@app.post("/orders", status_code=204)
def orders(ce_partitionkey: str = Header()):
    connection = pool.getconn()  # Raises an error if all connections are in use.
    try:
        with connection, connection.cursor() as cursor:
            cursor.execute("SELECT pg_sleep(2)")
        os.write(1, f"done {ce_partitionkey}\\n".encode())
    finally:
        pool.putconn(connection)
"""
WORKERS = """
import asyncio, os
from fastapi import FastAPI, Header
app = FastAPI()
@app.post("/orders")
async def orders(ce_partitionkey: str = Header()):
    os.write(1, f"{ce_partitionkey}\\n".encode())
    if ce_partitionkey == "crash":
        os._exit(1)
    await asyncio.sleep(0.2)
"""
EXPRESS = """
import express from "express";
express().post("/orders", (request, response) => {
  const key = decodeURIComponent(request.get("ce-partitionkey"));
  console.log(key);
  if (key === "crash") process.exit(1);
  setTimeout(() => response.sendStatus(key.startsWith("bad") ? 504 : 204), 40);
}).listen(process.env.PORT, "127.0.0.1");
"""


class Sidecar:
    def __init__(self, run: Run, log: str, port: int, *options: str) -> None:
        self.admin = run.free_port()
        command = [
            run.binary,
            "consume",
            log,
            "--subscription",
            run.folder.name,
            "--http",
            f"http://127.0.0.1:{port}/orders",
        ]
        self.process = run.start([*command, "--admin", f"127.0.0.1:{self.admin}", *options])
        wait_until(lambda: self.status().get("partitions"), "the sidecar to get partitions")

    def status(self) -> Any:
        return get(self.admin, "/api/status")

    def count(self, name: str) -> int:
        return int(self.status()["counters"][name])

    def is_ready(self) -> bool:
        return bool(get(self.admin, "/health/ready")["ok"])


def get(port: int, path: str) -> Any:
    """Is empty while the server starts."""
    try:
        return fetch(f"127.0.0.1:{port}", path).json()
    except (ConnectionError, json.JSONDecodeError):
        return {}


def send(run: Run, log: str, keys: list[str]) -> None:
    run.cli("send", log, "--key", "key", given="\n".join(["key,step", *(f"{key},1" for key in keys)]))


def express(run: Run, port: int) -> Process:
    return run.node_receiver(f"express-{port}.mjs", EXPRESS, PORT=str(port))


def gunicorn(run: Run, port: int, source: str, **environment: str) -> Process:
    pip_install("gunicorn")
    (run.folder / "slow.py").write_text(source)
    return run.start(["gunicorn", "--bind", f"127.0.0.1:{port}", "slow:app"], **environment)


def nginx(run: Run, upstream: int) -> None:
    paths = "".join(f"{it}_temp_path {run.folder};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"server {{ listen 127.0.0.1:{run.port}; location / {{ proxy_pass http://127.0.0.1:{upstream}; }} }}"
    config = f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {paths} {server} }}"
    (run.folder / "nginx.conf").write_text(config)
    run.start([str(apt_unpack("nginx") / "usr/sbin/nginx"), "-p", str(run.folder), "-c", "nginx.conf", "-e", "stderr"])


def backlog(run: Run, records: int, work: float, *options: str) -> None:
    port = run.free_port()
    service = gunicorn(run, port, WSGI, WORK=str(work))
    wait_until(lambda: "Booting worker" in service.errors(), "gunicorn to start")
    nginx(run, port)
    send(run, "log", [f"key-{n}" for n in range(records)])
    sidecar, started = Sidecar(run, "log", run.port, *options), time.monotonic()
    while sidecar.count("records_done") < records:
        assert time.monotonic() - started < 3 * records * work, "expected the backlog to finish"
        time.sleep(1)
    repeats = len(service.lines()) - records
    assert repeats <= 2 * 64 + records // 10, f"expected fewer than {repeats} repeats"
    print(f"{records} records of {work} s in {time.monotonic() - started:.0f} s, {repeats} repeats")


def test_one_worker_behind_nginx_finishes_a_backlog(run: Run) -> None:
    backlog(run, 150, 1.5)


def test_one_worker_finishes_a_backlog_with_a_timeout(run: Run) -> None:
    backlog(run, 200, 0.25, "--timeout", "5s")


def test_one_worker_makes_progress_with_slow_batches(run: Run) -> None:
    gunicorn(run, run.port, WSGI_BATCHES)
    send(run, "log", [f"key-{n}" for n in range(2000)])
    sidecar = Sidecar(run, "log", run.port, "--http-batch=100", "--timeout=25s")
    time.sleep(200)
    done = sidecar.count("records_done")
    assert done >= 210, f"expected more than {done} records"
    print(f"{done} records in 200 s, of at most 500")


def test_an_exhausted_connection_pool_parks_nothing(run: Run) -> None:
    records, capacity = 200, 4 / 2
    (run.folder / "pool.py").write_text(FASTAPI)
    pip_install("fastapi", "uvicorn", "psycopg2-binary")
    command = ["uvicorn", "--port", str(run.port), "pool:app"]
    service = run.start(command, PROCESSION_POSTGRES=run.postgres.url)
    send(run, "log", [f"key-{n}" for n in range(records)])
    sidecar, started = Sidecar(run, "log", run.port, "--park", "parked"), time.monotonic()
    wait_until(lambda: "500" in "".join(sidecar.status()["slowdowns"]), "the status to name the cause")
    while sidecar.count("records_done") < records:
        assert sidecar.count("records_parked") == 0, "expected no good record to be parked"
        assert time.monotonic() - started < 3 * records / capacity, "expected the backlog to finish"
        time.sleep(1)
    share = records / (time.monotonic() - started) / capacity
    assert sum(it.startswith("done ") for it in service.lines()) == records, "expected each record to be written once"
    print(f"{share:.2f} of the capacity, {sidecar.count('turns_failed')} failed requests")


def test_an_outage_of_all_tenants_is_reported(run: Run) -> None:
    port, web, keys = run.free_port(), run.free_port(), [f"tenant-{n % 8}/{n}" for n in range(24)]
    service = express(run, port)
    nginx(run, port)
    send(run, "log", keys)
    (run.folder / "c.toml").write_text('tenant_separator = "/"')
    sidecar = Sidecar(run, "log", run.port, "--config", "c.toml")
    scrape = {"job_name": "sidecar", "static_configs": [{"targets": [f"127.0.0.1:{sidecar.admin}"]}]}
    rules = [str(ROOT / "ops" / it) for it in ("alerts.yml", "autoscaling.yml")]
    # The intervals of the configuration that Prometheus comes with.
    intervals = {"scrape_interval": "15s", "evaluation_interval": "15s"}
    (run.folder / "p.yml").write_text(
        json.dumps({"global": intervals, "rule_files": rules, "scrape_configs": [scrape]})
    )
    run.start(
        ["prometheus", "--config.file=p.yml", "--storage.tsdb.path=data", f"--web.listen-address=127.0.0.1:{web}"]
    )

    def query(expression: str) -> list[float]:
        answer = get(web, f"/api/v1/query?query={quote(expression)}")
        return [float(it["value"][1]) for it in answer.get("data", {}).get("result", [])]

    wait_until(lambda: sidecar.count("records_done") == 24 and query("up == 1"), "a healthy start")
    service.kill()
    send(run, "log", keys)
    wait_until(lambda: query('ALERTS{alertname="ProcessionCircuitOpen", alertstate="firing"}'), "a critical alert")
    assert not sidecar.is_ready() and "502" in sidecar.status()["circuit_error"], "expected the status to agree"
    assert query("procession:replicas:wanted") == [1], "expected the replica to be wanted"
    assert query('procession_http_responses{http_response_status_code="502"} > 0'), (
        "expected the responses to be counted"
    )
    service.start()
    wait_until(lambda: sidecar.count("records_done") == 48 and sidecar.is_ready(), "a recovery")


@pytest.mark.parametrize("source", [*BACKENDS, "pattern"])
def test_another_member_takes_over_from_a_dead_service(run: Run, source: str) -> None:
    backend, options = ("kafka", ["--pattern"]) if source == "pattern" else (source, [])
    log = run.new_log(backend)
    if backend != "kafka":
        run.cli("create", log, "--partitions", "4")
    ports, keys = [run.port, run.free_port()], [f"key-{n}" for n in range(100)]
    services = [express(run, port) for port in ports]
    first, second = (Sidecar(run, log, port, *options) for port in ports)

    def wait_for(records: int) -> None:
        wait_until(lambda: first.count("records_done") + second.count("records_done") == records, f"{records} records")

    send(run, log, keys)
    wait_for(100)
    services[0].kill()
    send(run, log, keys)
    time.sleep(5)
    services[0].start()
    wait_for(200)
    assert "leaving" not in first.process.errors(), "expected a quick restart to move nothing"
    services[0].kill()
    send(run, log, keys)
    started = time.monotonic()
    wait_for(300)
    took = time.monotonic() - started
    services[1].kill()
    send(run, log, keys)
    wait_until(lambda: not second.status()["partitions"], "the last member to leave")
    assert all(it.status()["circuit_error"] and not it.is_ready() for it in (first, second)), "expected an outage"
    for service in services:
        service.start()
    wait_for(400)
    wait_until(lambda: all(it.status()["partitions"] and it.is_ready() for it in (first, second)), "both to join")
    assert sum(len(it.lines()) for it in services) == 400, "expected no repeats"
    assert [it.process.stop() for it in (second, first)] == [0, 0], "expected clean stops"
    print(f"taken over in {took:.0f} s, and joined again")


def beside_good_keys(run: Run, bad: list[str], port: int, within: float = 300) -> Sidecar:
    """Sends a good record every 2 s, and restarts the service 3 s after a crash."""
    service, good = express(run, port), 20
    send(run, "log", [*bad, *(f"first-{n}" for n in range(good))])
    sidecar, started = Sidecar(run, "log", run.port, "--park", "parked"), time.monotonic()
    while sidecar.count("records_parked") < len(bad) or not service.is_running():
        assert time.monotonic() - started < within, "expected the bad keys to be parked"
        send(run, "log", ["good"])
        good += 1
        time.sleep(2)
        if not service.is_running():
            time.sleep(1)
            service.start()
    wait_until(lambda: sidecar.count("records_done") == good and sidecar.is_ready(), "the good keys to finish")
    print(f"parked in {time.monotonic() - started:.0f} s, after {sum(it in bad for it in service.lines())} requests")
    return sidecar


def test_keys_that_always_get_504_are_parked(run: Run) -> None:
    beside_good_keys(run, ["bad-1", "bad-2"], run.port)


def test_a_record_that_crashes_the_service_is_parked(run: Run) -> None:
    # It waits about a minute after each of five crashes.
    sidecar = beside_good_keys(run, ["crash"], run.port, within=600)
    assert "key crash, offset" in sidecar.process.errors(), "expected a message that names the key"


def test_a_record_that_ends_one_of_two_workers_is_named_and_waits(run: Run) -> None:
    (run.folder / "workers.py").write_text(WORKERS)
    pip_install("fastapi", "uvicorn")
    service = run.start(["uvicorn", "--port", str(run.port), "--workers", "2", "--no-access-log", "workers:app"])
    wait_until(lambda: service.errors().count("startup complete") == 2, "both workers to start")
    send(run, "log", ["crash"])
    sidecar, started, good = Sidecar(run, "log", run.port, "--park", "parked"), time.monotonic(), 0
    while time.monotonic() - started < 120:
        send(run, "log", [f"good-{good + n}" for n in range(10)])
        good += 10
        time.sleep(0.5)
    wait_until(lambda: sidecar.count("records_done") == good, "the good keys to finish")
    crashes = service.lines().count("crash")
    print(f"{crashes} crashes in 120 s, and {len(service.lines()) - crashes - good} repeats of {good} good records")
    assert "key crash, offset" in sidecar.process.errors(), "expected a message that names the key"
    assert crashes <= 12, "expected the record to wait between its crashes"


def test_a_record_that_crashes_the_service_behind_nginx_is_parked(run: Run) -> None:
    port = run.free_port()
    nginx(run, port)
    # Each crash is an outage, so its last attempt can be repeated for 15 minutes.
    beside_good_keys(run, ["crash"], port, within=1800)
