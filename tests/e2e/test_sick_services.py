#!/usr/bin/env python3
"""Pushes to services that are slow, down or crashing: nginx, gunicorn, Express and FastAPI in their default settings.

    scripts/check-sick-services [--binary CLI] [CHECK...]

    overload   a backlog for one gunicorn worker behind nginx
    timeout    the same with --timeout
    batches    the same with --http-batch, and 400 ms for each record
    pool       a backlog for FastAPI with four database connections, which answers 500 beyond them; needs PostgreSQL
    tenants    an outage of all tenants, as Prometheus and the admin server see it
    file       one of two services stays dead; also `postgres`, `kafka` and `pattern`, under `scripts/postgres run --` or `scripts/kafka run --`
    gateway    two keys always get 504
    crash      one record crashes the service
    proxied    the same behind nginx

By default, all run at once, for about six minutes. Needs Debian's apt, and Prometheus.
Last line: checks=N   Exit code 1 if a check fails.
"""

import argparse
import json
import os
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

from kills import ROOT, TARGET, variable
from receivers import TOOLS, Process, Run, free_port, install

NGINX = TOOLS / "nginx/usr/sbin/nginx"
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
        self.admin = free_port()
        command = [run.binary, "consume", log, "--subscription", run.folder.name, "--http", f"http://127.0.0.1:{port}/orders"]
        self.process = run.start([*command, "--admin", f"127.0.0.1:{self.admin}", *options])
        run.wait_until(lambda: self.status().get("partitions"), "the sidecar to get partitions")

    def status(self) -> Any:
        return get(self.admin, "/api/status")

    def count(self, name: str) -> int:
        return int(self.status()["counters"][name])

    def is_ready(self) -> bool:
        return bool(get(self.admin, "/health/ready")["ok"])


def main() -> None:
    checks: list[Callable[[Run], str]] = [check_overload, check_timeout, check_tenants, check_file, check_postgres]
    checks += [check_kafka, check_pattern, check_gateway, check_crash, check_proxied, check_pool, check_batches]
    by_name = {check.__name__.removeprefix("check_"): check for check in checks}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, help="the CLI; by default, a debug build")
    parser.add_argument("checks", nargs="*", metavar="CHECK", default=list(by_name))
    args = parser.parse_args()
    if unknown := set(args.checks) - set(by_name):
        parser.error(f"unknown checks: {sorted(unknown)}")
    if not args.binary:
        build = ["cargo", "build", "--quiet", "--bin", "procession", "--features", "cli,kafka,postgres"]
        subprocess.run(build, cwd=ROOT, check=True)
    install_servers()

    def check(name: str) -> None:
        with ExitStack() as stack:
            result = by_name[name](Run(str((args.binary or TARGET / "debug/procession").resolve()), stack))
        print(f"{name}: {result}", flush=True)

    with ThreadPoolExecutor(len(args.checks)) as threads:
        list(threads.map(check, args.checks))
    print(f"checks={len(args.checks)}")


def install_servers() -> None:
    install()
    if NGINX.exists() and (TOOLS / "bin/uvicorn").exists():
        return
    packages = ["gunicorn", "fastapi", "uvicorn", "psycopg2-binary"]
    subprocess.run([TOOLS / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *packages], check=True)
    subprocess.run(["npm", "install", "--silent", "--no-audit", "--ignore-scripts", "--prefix", TOOLS, "express"], check=True)
    # Installing the package would start a server on port 80.
    subprocess.run(["apt-get", "download", "-qq", "nginx"], cwd=TOOLS, check=True)
    subprocess.run(["dpkg", "-x", next(TOOLS.glob("nginx_*.deb")), TOOLS / "nginx"], check=True)


def get(port: int, path: str) -> Any:
    """Is empty while the server starts."""
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            connection.request("GET", path)
            return json.load(connection.getresponse())
    except (ConnectionError, json.JSONDecodeError):
        return {}


def send(run: Run, log: str, keys: list[str]) -> None:
    run.cli("send", log, "--key", "key", given="\n".join(["key,step", *(f"{key},1" for key in keys)]))


def express(run: Run, port: int) -> Process:
    return run.receiver(f"express-{port}.mjs", EXPRESS, PORT=str(port))


def nginx(run: Run, upstream: int) -> None:
    paths = "".join(f"{it}_temp_path {run.folder};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"server {{ listen 127.0.0.1:{run.port}; location / {{ proxy_pass http://127.0.0.1:{upstream}; }} }}"
    config = f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {paths} {server} }}"
    (run.folder / "nginx.conf").write_text(config)
    run.start([str(NGINX), "-p", str(run.folder), "-c", "nginx.conf", "-e", "stderr"])


def backlog(run: Run, records: int, work: float, *options: str) -> str:
    port = free_port()
    (run.folder / "slow.py").write_text(WSGI)
    service = run.start([str(TOOLS / "bin/gunicorn"), "--bind", f"127.0.0.1:{port}", "slow:app"], WORK=str(work))
    run.stack.callback(service.stop)
    run.wait_until(lambda: "Booting worker" in service.errors(), "gunicorn to start")
    nginx(run, port)
    send(run, "log", [f"key-{n}" for n in range(records)])
    sidecar, started = Sidecar(run, "log", run.port, *options), time.monotonic()
    while sidecar.count("records_done") < records:
        run.expect(time.monotonic() - started < 3 * records * work, "the backlog to finish")
        time.sleep(1)
    repeats = len(service.lines()) - records
    run.expect(repeats <= 2 * 64 + records // 10, f"fewer than {repeats} repeats")
    return f"{records} records of {work} s in {time.monotonic() - started:.0f} s, {repeats} repeats"


def check_overload(run: Run) -> str:
    return backlog(run, 150, 1.5)


def check_timeout(run: Run) -> str:
    return backlog(run, 200, 0.25, "--timeout", "5s")


def check_batches(run: Run) -> str:
    (run.folder / "slow.py").write_text(WSGI_BATCHES)
    run.stack.callback(run.start([str(TOOLS / "bin/gunicorn"), "--bind", f"127.0.0.1:{run.port}", "slow:app"]).stop)
    send(run, "log", [f"key-{n}" for n in range(2000)])
    sidecar = Sidecar(run, "log", run.port, "--http-batch=100", "--timeout=25s")
    time.sleep(200)
    done = sidecar.count("records_done")
    run.expect(done >= 210, f"more than {done} records")
    return f"{done} records in 200 s, of at most 500"


def check_pool(run: Run) -> str:
    records, capacity = 200, 4 / 2
    (run.folder / "pool.py").write_text(FASTAPI)
    command = [str(TOOLS / "bin/uvicorn"), "--port", str(run.port), "pool:app"]
    service = run.start(command, PROCESSION_POSTGRES=variable("PROCESSION_POSTGRES"))
    send(run, "log", [f"key-{n}" for n in range(records)])
    sidecar, started = Sidecar(run, "log", run.port, "--park", "parked"), time.monotonic()
    run.wait_until(lambda: "500" in "".join(sidecar.status()["slowdowns"]), "the status to name the cause")
    while sidecar.count("records_done") < records:
        run.expect(sidecar.count("records_parked") == 0, "no good record to be parked")
        run.expect(time.monotonic() - started < 3 * records / capacity, "the backlog to finish")
        time.sleep(1)
    share = records / (time.monotonic() - started) / capacity
    run.expect(sum(it.startswith("done ") for it in service.lines()) == records, "each record to be written once")
    return f"{share:.2f} of the capacity, {sidecar.count('turns_failed')} failed requests"


def check_tenants(run: Run) -> str:
    port, web, keys = free_port(), free_port(), [f"tenant-{n % 8}/{n}" for n in range(24)]
    service = express(run, port)
    nginx(run, port)
    send(run, "log", keys)
    (run.folder / "c.toml").write_text('tenant_separator = "/"')
    sidecar = Sidecar(run, "log", run.port, "--config", "c.toml")
    scrape = {"job_name": "sidecar", "static_configs": [{"targets": [f"127.0.0.1:{sidecar.admin}"]}]}
    rules = [str(ROOT / "ops" / it) for it in ("alerts.yml", "autoscaling.yml")]
    # The intervals of the configuration that Prometheus comes with.
    intervals = {"scrape_interval": "15s", "evaluation_interval": "15s"}
    (run.folder / "p.yml").write_text(json.dumps({"global": intervals, "rule_files": rules, "scrape_configs": [scrape]}))
    run.start(["prometheus", "--config.file=p.yml", "--storage.tsdb.path=data", f"--web.listen-address=127.0.0.1:{web}"])

    def query(expression: str) -> list[float]:
        answer = get(web, f"/api/v1/query?query={quote(expression)}")
        return [float(it["value"][1]) for it in answer.get("data", {}).get("result", [])]

    run.wait_until(lambda: sidecar.count("records_done") == 24 and query("up == 1"), "a healthy start")
    service.kill()
    send(run, "log", keys)
    run.wait_until(lambda: query('ALERTS{alertname="ProcessionCircuitOpen", alertstate="firing"}'), "a critical alert")
    run.expect(not sidecar.is_ready() and "502" in sidecar.status()["circuit_error"], "the status to agree")
    run.expect(query("procession:replicas:wanted") == [1], "the replica to be wanted")
    run.expect(query('procession_http_responses{http_response_status_code="502"} > 0'), "the responses to be counted")
    service.start()
    run.wait_until(lambda: sidecar.count("records_done") == 48 and sidecar.is_ready(), "a recovery")
    return "reported, and recovered"


def dead_service(run: Run, log: str, *options: str) -> str:
    ports, keys = [run.port, free_port()], [f"key-{n}" for n in range(100)]
    services = [express(run, port) for port in ports]
    first, second = (Sidecar(run, log, port, *options) for port in ports)

    def wait_for(records: int) -> None:
        run.wait_until(lambda: first.count("records_done") + second.count("records_done") == records, f"{records} records")

    send(run, log, keys)
    wait_for(100)
    services[0].kill()
    send(run, log, keys)
    time.sleep(5)
    services[0].start()
    wait_for(200)
    run.expect("leaving" not in first.process.errors(), "a quick restart to move nothing")
    services[0].kill()
    send(run, log, keys)
    started = time.monotonic()
    wait_for(300)
    took = time.monotonic() - started
    services[1].kill()
    send(run, log, keys)
    run.wait_until(lambda: not second.status()["partitions"], "the last member to leave")
    run.expect(all(it.status()["circuit_error"] and not it.is_ready() for it in (first, second)), "an outage")
    for service in services:
        service.start()
    wait_for(400)
    run.wait_until(lambda: all(it.status()["partitions"] and it.is_ready() for it in (first, second)), "both to join")
    run.expect(sum(len(it.lines()) for it in services) == 400, "no repeats")
    run.expect([it.process.stop() for it in (second, first)] == [0, 0], "clean stops")
    return f"taken over in {took:.0f} s, and joined again"


def check_file(run: Run) -> str:
    run.cli("create", "log", "--partitions", "4")
    return dead_service(run, "log")


def check_postgres(run: Run) -> str:
    log = f"{variable('PROCESSION_POSTGRES')}?log=sick-{os.urandom(4).hex()}"
    run.cli("create", log, "--partitions", "4")
    return dead_service(run, log)


def check_kafka(run: Run, *options: str) -> str:
    brokers, topic = variable("PROCESSION_KAFKA"), f"sick-{os.urandom(4).hex()}"
    run.kafka(brokers, "create", "4", topic)
    return dead_service(run, f"kafka://{brokers}/{topic}", *options)


def check_pattern(run: Run) -> str:
    return check_kafka(run, "--pattern")


def beside_good_keys(run: Run, bad: list[str], port: int) -> str:
    """Sends a good record every 2 s, and restarts the service 3 s after a crash."""
    service, good = express(run, port), 20
    send(run, "log", [*bad, *(f"first-{n}" for n in range(good))])
    sidecar, started = Sidecar(run, "log", run.port, "--park", "parked"), time.monotonic()
    while sidecar.count("records_parked") < len(bad) or not service.is_running():
        run.expect(time.monotonic() - started < 300, "the bad keys to be parked")
        send(run, "log", ["good"])
        good += 1
        time.sleep(2)
        if not service.is_running():
            time.sleep(1)
            service.start()
    run.wait_until(lambda: sidecar.count("records_done") == good and sidecar.is_ready(), "the good keys to finish")
    return f"parked in {time.monotonic() - started:.0f} s, after {sum(it in bad for it in service.lines())} requests"


def check_gateway(run: Run) -> str:
    return beside_good_keys(run, ["bad-1", "bad-2"], run.port)


def check_crash(run: Run) -> str:
    result = beside_good_keys(run, ["crash"], run.port)
    run.expect("key crash, offset" in run.processes[1].errors(), "a message that names the key")
    return result


def check_proxied(run: Run) -> str:
    port = free_port()
    nginx(run, port)
    return beside_good_keys(run, ["crash"], port)


if __name__ == "__main__":
    main()
