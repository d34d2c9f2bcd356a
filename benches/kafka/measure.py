#!/usr/bin/env python3
"""Fills the topics, runs every arm on every workload several times in turn, and writes what came out.

Called by benches/run, which has built everything and started the broker. Standard library only. Writes runs.csv, with a
row per run, in --out.
"""
import argparse
import csv
import math
import os
import re
import select
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.dirname(HERE))
from runner.machine import Watch, process_cpu


def binary(name):
    """A Rust program: from the folder in PCBENCH_BIN, or else as benches/run has built it."""
    return os.path.join(os.environ.get("PCBENCH_BIN") or os.path.join(HERE, "..", "target", "bin"), name)


RUST = [binary("pcbench")]
JAVA = ["java", *shlex.split(os.environ.get("PCBENCH_JAVA_OPTS", "-Xmx2g")), "-cp",
        os.path.join(HERE, "java", "target", "classes") + ":" + os.path.join(HERE, "java", "libs", "*"), "pcbench.Main"]
OURS = [binary("kafka-arm")]
PRODUCTION = [binary("production-arm")]
PROSODY = [binary("prosody-arm")]
SINK = [binary("sink-arm")]
PUSH = [sys.executable, os.path.join(HERE, "push.py")]
TO_AXUM = [*PUSH, shlex.join([*SINK, "endpoint"])]
TO_EXPRESS = [*PUSH, shlex.join(["node", os.path.join(HERE, "..", "target", "express", "express.mjs")])]
CLI = shlex.quote(binary("procession")) + " consume kafka://{brokers}/{topic} --subscription {group} --http {url}"
VERTX = shlex.join(JAVA) + " vertx --brokers {brokers} --topic {topic} --group {group} --url {url} --concurrency {concurrency}"
EAGER = ["-X", "fetch.queue.backoff.ms=10"]  # without it librdkafka waits a second whenever its queue is full
STREAM_CONSUMER = [*PRODUCTION, "--stream-consumer", *EAGER, "-X", "check.crcs=true"]
WARM_UP_S = 8
OUTPUT = "{output}"  # replaced by a new topic in each run

# name -> command; run with the common flags behind it
ARMS = {
    "production": PRODUCTION,
    "production-spans": [*PRODUCTION, "--spans"],
    "stream-consumer": STREAM_CONSUMER,
    "stream-consumer-spans": [*STREAM_CONSUMER, "--spans"],
    "procession": OURS,
    "procession-slots": [*OURS, "--slots"],
    "procession-exactly-once": [*OURS, "--output", OUTPUT, "--exactly-once"],
    "procession-outputs": [*OURS, "--output", OUTPUT],
    "procession-slots-default": [*OURS, "--slots", "--default-slots"],
    "procession-http": [*TO_AXUM, CLI],
    "pc-vertx": [*TO_AXUM, VERTX],
    "express-single": [*TO_EXPRESS, CLI],
    "express-batches": [*TO_EXPRESS, CLI + " --http-batch 100"],
    "upsert-bulk": [*SINK, "bulk"],
    "upsert-each": [*SINK, "each"],
    "upsert-bare": [*SINK, "bare", *EAGER, "-X", "check.crcs=true"],
    "prosody": PROSODY,
    "prosody-tuned": [*PROSODY, "--max-uncommitted", "1000000"],
    "prosody-pipeline": [*PROSODY, "--pipeline"],
    "rust-drain": [*RUST, "drain", *EAGER, "-X", "check.crcs=true"],
    "rust-transactions": [*RUST, "transact", "--output", OUTPUT],
    "rust-drain-default": [*RUST, "drain"],
    "java-drain": [*JAVA, "drain"],
    "rust-serial": [*RUST, "serial", *EAGER],
    "rust-lanes": [*RUST, "lanes", *EAGER],
    "rust-lanes-per-key": [*RUST, "lanes", *EAGER, "--lane", "key", "--lanes", "1000", "--in-flight", "200000"],
    "pc-key-async": [*JAVA, "pc", "--order", "key", "--commit", "async"],
    "pc-warm": [*JAVA, "pc", "--order", "key", "--commit", "async", "--warm-up-s", str(WARM_UP_S)],
    "pc-key-sync": [*JAVA, "pc", "--order", "key", "--commit", "sync"],
    "pc-key-async-buf5000": [*JAVA, "pc", "--order", "key", "--commit", "async", "--buffer", "5000"],
    "pc-key-transactional": [*JAVA, "pc", "--order", "key", "--output", OUTPUT, "--exactly-once"],
    "pc-warm-outputs": [*JAVA, "pc", "--order", "key", "--output", OUTPUT, "--warm-up-s", str(WARM_UP_S)],
    "pc-partition-async": [*JAVA, "pc", "--order", "partition", "--commit", "async"],
    "pc-unordered-async": [*JAVA, "pc", "--order", "unordered", "--commit", "async"],
}

PC = ["pc-key-async", "pc-key-sync", "pc-unordered-async"]
PROSODIES = ["prosody", "prosody-tuned"]
SLOW = dict(slow_count=5, slow_ms=2000, slow_from=0.01, slow_step=0.001)
LIVE_SLOW = dict(slow_count=5, slow_ms=2000, slow_from=0.20, slow_step=0.01)


def workload(name, kind="backlog", records=0, partitions=8, keys=1000, work_us=0, zipf=0.0, concurrency=100, arms=(),
             fewer=None, rate=0, reps=None, slow_count=0, slow_ms=0, slow_from=0.0, slow_step=0.0, failing_s=0,
             commit_interval_ms=5000, settle_s=0.0, work_step_us=0, tell_at=0, timeout_s=0, unasked=True,
             round_robin=False, json=False, bad_from=0, bad_count=0, cap_s=0, note=""):
    if not json and not bad_count:
        arms = [*(["procession", "procession-slots"] if name in ("W0", "W1", "W10") else ["procession"]), *arms]
    w = dict(locals())
    w["fewer"] = fewer or {}
    return w


WORKLOADS = [
    workload("W0", records=1_000_000, keys=10_000, reps=5, note="no work",
             arms=["production", "rust-drain", "rust-drain-default", "java-drain", "rust-serial", "rust-lanes", *PC, "pc-warm",
                   "pc-key-async-buf5000", "pc-partition-async", *PROSODIES],
             fewer={"pc-key-async": 500_000, "pc-warm": 500_000, "pc-partition-async": 20_000, "prosody": 50_000}),
    workload("WJSON", records=1_000_000, keys=10_000, json=True, reps=5, note="the handler parses JSON",
             arms=["production", "stream-consumer", "production-spans", "stream-consumer-spans"]),
    *(workload(f"W0-c{places}", records=1_000_000, keys=10_000, concurrency=places, note=f"no work, concurrency {places:,}",
               arms=["rust-drain", "pc-key-async"], fewer={"pc-key-async": 200_000}) for places in (10, 1000, 5000)),
    workload("W1", records=350_000, work_us=1000, note="1 ms a record",
             arms=["rust-serial", "rust-lanes", *PC, "pc-key-async-buf5000", "pc-partition-async", *PROSODIES],
             fewer={"rust-serial": 70_000, "pc-partition-async": 10_000, "prosody": 50_000}),
    workload("WOUT", records=350_000, work_us=1000, commit_interval_ms=250, note="1 ms and one output a record, exactly once",
             arms=["procession-exactly-once", "rust-transactions", "pc-key-transactional"],
             fewer={"pc-key-transactional": 100_000}),
    workload("WZOUT", records=1_000_000, keys=10_000, zipf=0.99, note="Zipf 0.99, no work and one output a record",
             arms=["procession-outputs", "pc-warm-outputs"], fewer={"pc-warm-outputs": 100_000}),
    workload("W10", records=100_000, work_us=10_000, note="10 ms a record",
             arms=["production", "rust-serial", "rust-lanes", *PC, "pc-warm", *PROSODIES], fewer={"rust-serial": 8_000, "prosody": 50_000}),
    workload("W100", records=500_000, keys=5000, round_robin=True, work_us=100_000, concurrency=5000,
             note="5,000 keys at once, 100 ms a record", arms=["pc-key-async", *PROSODIES], fewer={"prosody": 100_000}),
    workload("W100-unique", records=100_000, keys=100_000, round_robin=True, partitions=10, work_us=100_000, concurrency=5000,
             note="the same with a new key for every record, as in llingr's benchmark", arms=["pc-key-async", *PROSODIES]),
    workload("W5", records=20_000, work_us=5000, reps=5, note="5 ms a record, 20,000 records",
             arms=["rust-serial", "rust-lanes", *PC]),
    workload("WZ", records=50_000, work_us=1000, zipf=0.99, note="Zipf 0.99 over 1,000 keys, 1 ms a record",
             arms=["production", "rust-serial", "rust-lanes", "pc-key-async", "pc-key-sync", "pc-warm", *PROSODIES]),
    workload("W40", records=10_000, partitions=1, work_us=40_000, concurrency=256, note="40 ms a record, one partition",
             arms=["procession-slots-default", "rust-serial"], fewer={"rust-serial": 100}),
    workload("WSQL", records=500_000, keys=10_000, unasked=False, note="an upsert a record, in PostgreSQL",
             arms=["upsert-bulk", "upsert-each", "upsert-bare"], fewer={"upsert-each": 30_000}),
    workload("WEXPRESS", records=300_000, keys=10_000, unasked=False, note="pushed to Express",
             arms=["express-batches", "express-single"], fewer={"express-single": 30_000}),
    workload("WHTTP", records=200_000, keys=10_000, concurrency=64, unasked=False, note="a request a record, to axum",
             arms=["procession-http", "pc-vertx"]),
    workload("WSLOW-control", records=100_000, work_us=1000, note="1 ms a record, nothing slow",
             arms=["rust-lanes", "pc-key-async"]),
    workload("WSLOW", records=100_005, work_us=1000, note="the same, and a key of 5 records that take 2 s each", **SLOW,
             arms=["rust-serial", "rust-lanes", "pc-key-async"]),
    workload("WFAIL-control", records=600_000, keys=10_000, work_us=10_000, timeout_s=200, unasked=False, reps=1,
             note="10,000 keys, 10 ms a record, a minute"),
    workload("WFAIL", records=6_000_005, keys=10_000, work_us=10_000, failing_s=600, timeout_s=900, unasked=False, reps=1,
             note="the same for ten minutes, in which one key fails again and again", **dict(SLOW, slow_ms=10)),
    workload("WLIVE-control", kind="live", records=60_000, work_us=1000, rate=4000, note="4,000 records/s arriving, 1 ms",
             arms=["rust-serial", "rust-lanes", "pc-key-async"]),
    workload("WLIVE", kind="live", records=60_005, work_us=1000, rate=4000, **LIVE_SLOW,
             note="the same, and from 20 % on a key of 5 records that take 2 s each",
             arms=["rust-serial", "rust-lanes", "pc-key-async"]),
    workload("WBURST", kind="burst", records=6_600, bad_from=1_200, bad_count=5_000, work_us=1000, rate=200, cap_s=15,
             note="200 healthy records/s, and 5,000 bad ones at once after 6 s",
             arms=["production", "pc-key-async", "prosody-pipeline"]),
    workload("WRESTART", kind="restart", records=1000, note="from the start of a restarted process to its first record",
             arms=["production", "rust-drain"]),
    # 10,000 more records keep the flow steady up to the kill; the work differs from run to run, so that the kill falls at
    # different times after the last commit.
    workload("WCRASH", kind="crash", records=110_001, tell_at=100_000, partitions=1, work_us=17_000, work_step_us=1500, slow_count=1,
             note="1 stuck, 100,000 finished at about 5,000/s and more under way, SIGKILL; 1 partition, commit every 5 s",
             arms=["rust-lanes-per-key", "pc-key-async", "pc-key-sync"]),
    workload("WCRASH-8p", kind="crash", records=110_001, tell_at=100_000, partitions=8, work_us=17_000, work_step_us=1500, slow_count=1,
             note="the same, 8 partitions", arms=["pc-key-async"]),
    workload("WCRASH-500ms", kind="crash", records=110_001, tell_at=100_000, partitions=1, work_us=17_000, work_step_us=1500,
             slow_count=1, commit_interval_ms=500, note="as WCRASH, commit every 0.5 s", arms=["pc-key-async"]),
    workload("WCRASH-settled", kind="crash", records=100_001, tell_at=100_000, partitions=1, work_us=1000, slow_count=1, settle_s=12,
             note="1 ms each, nothing more to come, SIGKILL 12 s later: two commits", arms=["rust-lanes-per-key", "pc-key-async"]),
]


class Bench:
    def __init__(self, a):
        self.a = a
        self.topics = {}
        self.waited = 0.0
        self.started = time.monotonic()
        self.tag = uuid.uuid4().hex[:6]

    # -- the machine ------------------------------------------------------------------------------------------------
    def quiet(self):
        """Waits for a quiet second, as long as the budget for waiting lasts."""
        while True:
            t, watch = time.monotonic(), Watch(self.a.broker_pid)
            time.sleep(1.0)
            calm = watch.foreign_cores() < self.a.quiet_cores and watch.own_seconds() < 0.5
            if calm or self.waited > self.a.wait_s:
                return
            self.waited += time.monotonic() - t

    # -- topics -----------------------------------------------------------------------------------------------------
    def topic(self, w, records, live=False):
        shape = (w["partitions"], w["keys"], w["zipf"], records, w["slow_count"], w["slow_from"], w["slow_step"], w["round_robin"], w["json"])
        if not live and shape in self.topics:
            return self.topics[shape]
        name = f"{w['name'].lower()}-{records}-{self.tag}" + (f"-{uuid.uuid4().hex[:6]}" if live else "")
        subprocess.run([*RUST, "create", "--brokers", self.a.brokers, "--topic", name,
                        "--partitions", str(w["partitions"])], check=True)
        if live:
            return name, None
        out = subprocess.run(self.fill(w, name, records), check=True, capture_output=True, text=True).stdout
        got = fields(out)
        print(f"  filled {name}: {got['records_per_s']} records/s, hottest key {got['hottest_key_records']}", flush=True)
        self.topics[shape] = (name, got)
        return self.topics[shape]

    def fill(self, w, topic, records, rate=0):
        cmd = [*RUST, "fill", "--brokers", self.a.brokers, "--topic", topic, "--records", str(records),
               "--keys", str(w["keys"]), "--payload-min", "100", "--payload-max", "256", "--seed", "42"]
        if w["round_robin"]:
            cmd += ["--round-robin"]
        if w["zipf"]:
            cmd += ["--zipf", str(w["zipf"])]
        if w["slow_count"]:
            cmd += ["--slow-count", str(w["slow_count"]), "--slow-from", str(w["slow_from"]), "--slow-step", str(w["slow_step"])]
        if rate:
            cmd += ["--rate", str(rate)]
        return cmd + content_flags(w)

    # -- one run ----------------------------------------------------------------------------------------------------
    def flags(self, w, topic, records, group):
        f = ["--brokers", self.a.brokers, "--topic", topic, "--group", group, "--records", str(records),
             "--keys", str(w["keys"]), "--work-us", str(w["work_us"]), "--concurrency", str(w["concurrency"]),
             "--commit-interval-ms", str(w["commit_interval_ms"])]
        if w["slow_count"] and w["kind"] != "crash":
            f += ["--slow-key", "0", "--slow-ms", str(w["slow_ms"]), "--slow-count", str(w["slow_count"])]
        if w["failing_s"]:
            f += ["--failing-s", str(w["failing_s"])]
        if w["kind"] in ("live", "burst"):
            f += ["--live"]
        return f + content_flags(w)

    def timed(self, cmd, beside=None, timeout_s=0):
        """Runs under `time -v`; `beside` is started 4 s after it (a live stream)."""
        with tempfile.NamedTemporaryFile("r") as tv, tempfile.NamedTemporaryFile("r") as err:
            t, watch, brk0 = time.monotonic(), Watch(self.a.broker_pid, self.a.postgres_pid), process_cpu(self.a.broker_pid)
            p = subprocess.Popen(["time", "-v", "-o", tv.name, *cmd], stdout=subprocess.PIPE, stderr=open(err.name, "w"),
                                 text=True, start_new_session=True)
            other = None
            try:
                if beside:
                    time.sleep(4)
                    other = subprocess.Popen(beside, stdout=subprocess.DEVNULL)
                out, _ = p.communicate(timeout=timeout_s or self.a.run_timeout_s)
            except subprocess.TimeoutExpired:
                os.killpg(p.pid, signal.SIGKILL)  # its own session: `time` and the arm it started, nothing else
                out, _ = p.communicate()
            except BaseException:
                os.killpg(p.pid, signal.SIGKILL)
                raise
            finally:
                if other:
                    other.wait()
            wall = time.monotonic() - t
            row = fields(out)
            if p.returncode != 0 or not row:
                print(err.read()[-2000:], file=sys.stderr)
                row["failed"] = f"exit {p.returncode}"
            row.update(resources(tv.read()))
            row["cpu_s"] = round(row["cpu_s"] - float(row.get("warm_up_cpu_s", 0)), 2)
            row["wall_s"] = round(wall, 3)
            row["broker_cpu_s"] = round(process_cpu(self.a.broker_pid) - brk0, 2)
            row["foreign_cores"] = round(watch.foreign_cores(), 3)
            return row

    def crash(self, w, cmd, topic, records):
        """First life: everything but the stuck record; SIGKILL; second life in the same group, nothing stuck."""
        group = f"g-{uuid.uuid4().hex[:10]}"
        with tempfile.TemporaryDirectory() as d:
            base = [*cmd, *self.flags(w, topic, records, group), "--ledger", os.path.join(d, "ledger"),
                    "-X", "session.timeout.ms=6000", "-X", "heartbeat.interval.ms=2000"]
            watch = Watch(self.a.broker_pid)
            p = subprocess.Popen([*base, "--stuck-key", "0", "--tell-at", str(w["tell_at"])], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
            try:
                ready, _, _ = select.select([p.stdout], [], [], self.a.run_timeout_s)
                first = fields(p.stdout.readline()) if ready else {}
                time.sleep(w["settle_s"])
            finally:
                p.send_signal(signal.SIGKILL)
                p.wait()
            if int(first.get("finished", 0)) < w["tell_at"]:
                return dict(failed="first life: " + (f"finished {first['finished']}" if first else "no line"), foreign_cores=0.0)
            second = self.timed([*base, "--quiet-ms", "3000"])
            second["foreign_cores"] = round(watch.foreign_cores(), 3)
            second["first_life_finished"] = first.get("finished")
            second["reordered"] = int(first.get("reordered", 0)) + int(second.get("reordered", 0))
            second["overlaps"] = int(first.get("overlaps", 0)) + int(second.get("overlaps", 0))
            for k in ("elapsed_s", "records_per_s", "second_half_per_s"):
                second.pop(k, None)
            return second

    def burst(self, w, cmd, topic, records, group):
        """The arm runs beside the producer. It is killed when the healthy records have finished, or at the cap."""
        watch = Watch(self.a.broker_pid)
        with tempfile.NamedTemporaryFile("w") as out:
            arm = subprocess.Popen([*cmd, *self.flags(w, topic, records, group)], stdout=out)
            try:
                subprocess.run(self.fill(w, topic, records, w["rate"]), stdout=subprocess.DEVNULL, check=True)
                deadline = time.monotonic() + w["cap_s"]
                while True:
                    is_late = time.monotonic() > deadline
                    row = fields(Path(out.name).read_text())
                    if "max_ms" in row or is_late or arm.poll() is not None:
                        break
                    time.sleep(0.1)
                status = arm.poll()
            finally:
                arm.kill()
                arm.wait()
        row["foreign_cores"] = round(watch.foreign_cores(), 3)
        if status is not None:
            return dict(row, failed=f"exit {status}")
        # Otherwise the delay would include the arm's start.
        if int(row.get("finished_before_burst", 0)) == 0:
            return dict(row, failed="it did not reach the burst, or finished nothing before it")
        if "max_ms" not in row:
            # A healthy record that was sent before the cap began has not finished.
            return dict(row, capped=1, delay_max_ms=w["cap_s"] * 1000)
        return dict(row, delay_p50_ms=row["p50_ms"], delay_max_ms=row["max_ms"])

    def restart(self, w, cmd, topic, records, group):
        """One process consumes the topic and leaves. More records arrive, and a second process is timed."""
        command = [*cmd, *self.flags(w, topic, records, group)]
        subprocess.run(self.fill(w, topic, records), stdout=subprocess.DEVNULL, check=True)
        first = self.timed(command)
        if "failed" in first:
            return first
        subprocess.run(self.fill(w, topic, records), stdout=subprocess.DEVNULL, check=True)
        self.quiet()
        started = time.time()
        second = self.timed(command)
        if "began_wall_us" in second:
            second["first_record_ms"] = round((int(second["began_wall_us"]) / 1e6 - started) * 1000, 1)
        return second

    def once(self, w, arm, rep):
        w = dict(w, work_us=w["work_us"] + w["work_step_us"] * ((rep - 1) % 3))
        records = w["fewer"].get(arm, w["records"])
        if w["kind"] == "burst" and 0 < self.a.records_max < records:
            # The healthy records stay, because they set the times.
            records -= w["bad_count"] - 50
            w["bad_count"] = 50
        elif 0 < self.a.records_max < records:
            w["tell_at"] = w["tell_at"] * self.a.records_max // records
            records = self.a.records_max
        group = f"g-{uuid.uuid4().hex[:10]}"
        cmd = [f"{group}-output" if word == OUTPUT else word for word in ARMS[arm]]
        output = ["--brokers", self.a.brokers, "--topic", f"{group}-output"] if OUTPUT in ARMS[arm] else []
        if output:
            subprocess.run([*RUST, "create", *output, "--partitions", str(w["partitions"])], check=True)
        if w["kind"] == "live":
            topic, _ = self.topic(w, records, live=True)
            self.quiet()
            row = self.timed([*cmd, *self.flags(w, topic, records, group)], self.fill(w, topic, records, w["rate"]))
            subprocess.run([*RUST, "delete", "--brokers", self.a.brokers, "--topic", topic], check=True)
        elif w["kind"] in ("burst", "restart"):
            topic, _ = self.topic(w, records, live=True)
            if w["kind"] == "burst":
                self.quiet()
                row = self.burst(w, cmd, topic, records, group)
            else:
                row = self.restart(w, cmd, topic, records, group)
            subprocess.run([*RUST, "delete", "--brokers", self.a.brokers, "--topic", topic], check=True)
        else:
            topic, filled = self.topic(w, records)
            self.quiet()
            if w["kind"] == "crash":
                row = self.crash(w, cmd, topic, records)
            else:
                row = self.timed([*cmd, *self.flags(w, topic, records, group)], timeout_s=w["timeout_s"])
                row.update(ideal(w, records, filled, row))
        if output:
            subprocess.run([*RUST, "delete", *output], check=True)
        row.update(workload=w["name"], arm=arm, records=records)
        return row

    def run(self, workloads):
        rows = []
        for w in workloads:
            arms = [a for a in [*w["arms"], *self.a.extra_names] if not self.a.arms or re.fullmatch(self.a.arms, a)]
            reps = self.a.reps or w["reps"] or 3
            print(f"{w['name']}: {w['note']}", flush=True)
            for rep in range(1, reps + 1):
                for arm in arms:
                    for attempt in range(1, self.a.attempts + 1):
                        row = self.once(w, arm, rep)
                        row.update(rep=rep, attempt=attempt)
                        row["disturbed"] = int(row["foreign_cores"] > self.a.disturbed_cores)
                        rows.append(row)
                        write_runs(self.a.out, rows)
                        show = {k: row[k] for k in SHOWN if row.get(k) not in (None, "")}
                        print("  " + " ".join(f"{k}={v}" for k, v in show.items()), flush=True)
                        if not row["disturbed"] or time.monotonic() - self.started > self.a.retry_until_s:
                            break
            for shape in [s for s, (n, _) in self.topics.items()]:
                name, _ = self.topics.pop(shape)
                subprocess.run([*RUST, "delete", "--brokers", self.a.brokers, "--topic", name], check=True)
        return rows


SHOWN = ["arm", "rep", "elapsed_s", "records_per_s", "second_half_per_s", "ratio_to_ideal", "reordered", "duplicates",
         "others_finish_s", "p50_ms", "p99_ms", "max_ms", "capped", "first_record_ms", "redelivered", "cpu_s", "rss_mb", "broker_cpu_s",
         "foreign_cores", "disturbed", "failed"]


def content_flags(w):
    """What the producer and the arms must agree on."""
    flags = ["--json"] if w["json"] else []
    if w["bad_count"]:
        flags += ["--bad-from", str(w["bad_from"]), "--bad-count", str(w["bad_count"])]
    return flags


def fields(line):
    return dict(kv.split("=", 1) for kv in line.split() if "=" in kv)


def resources(text):
    def find(label):
        m = re.search(re.escape(label) + r": ([\d.]+)", text)
        return float(m.group(1)) if m else math.nan
    user, system = find("User time (seconds)"), find("System time (seconds)")
    return dict(user_s=user, sys_s=system, cpu_s=round(user + system, 2),
                rss_mb=round(find("Maximum resident set size (kbytes)") / 1024, 1))


def ideal(w, records, filled, row):
    """The least time that any key-ordered consumer with this many slots could need, scheduling for nothing."""
    work, slots = w["work_us"] / 1e6, w["concurrency"]
    if not work or "elapsed_s" not in row or "work_ms_mean" not in row:
        return {}
    if w["slow_count"]:
        others = (records - w["slow_count"]) * work / slots
        whole = max(others, w["slow_count"] * w["slow_ms"] / 1000)
        return dict(ideal_s=round(whole, 3), ratio_to_ideal=round(whole / float(row["elapsed_s"]), 3),
                    others_ideal_s=round(others, 3))
    least = max(records * work / min(slots, w["keys"]), int(filled["hottest_key_records"]) * work)
    shares = dict(ratio_to_ideal=least / float(row["elapsed_s"]))
    stretch = float(row["work_ms_mean"]) / 1000 / work  # a sleep takes longer than its nominal time
    shares["ratio_to_measured_ideal"] = shares["ratio_to_ideal"] * stretch
    if "barrier_s" in row:
        shares["ratio_to_barrier"] = float(row["barrier_nominal_s"]) / float(row["elapsed_s"])
        shares["ratio_to_measured_barrier"] = float(row["barrier_s"]) / float(row["elapsed_s"])
    return dict(ideal_s=round(least, 3), **{name: round(share, 4) for name, share in shares.items()})


RUN_COLUMNS = ["workload", "arm", "rep", "attempt", "disturbed", "failed", "records", "elapsed_s", "records_per_s",
               "second_half_per_s", "startup_s", "ideal_s", "ratio_to_ideal", "work_ms_mean", "others_finish_s",
               "others_ideal_s", "p50_ms", "p99_ms", "p999_ms", "max_ms", "first_life_finished", "redelivered",
               "reordered", "overlaps", "duplicates", "committed_lag", "user_s", "sys_s", "cpu_s", "rss_mb",
               "broker_cpu_s", "wall_s", "foreign_cores", "ratio_to_measured_ideal", "ratio_to_barrier",
               "ratio_to_measured_barrier", "client_cpu_us", "server_cpu_us", "delay_p50_ms", "delay_max_ms", "capped",
               "first_record_ms"]


def write_runs(out, rows):
    with open(os.path.join(out, "runs.csv"), "w", newline="") as f:
        c = csv.DictWriter(f, RUN_COLUMNS, extrasaction="ignore", lineterminator="\n")
        c.writeheader()
        c.writerows(rows)


def main():
    p = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    p.add_argument("--brokers", required=True)
    p.add_argument("--broker-pid", type=int, required=True)
    p.add_argument("--postgres-pid", type=int, help="of the server in PROCESSION_POSTGRES")
    p.add_argument("--out", default=os.path.join(HERE, "out"))
    p.add_argument("--only", default="", help="workloads, comma between (all)")
    p.add_argument("--arms", default="", help="regular expression an arm's whole name must match (all)")
    p.add_argument("--extra", action="append", default=[], metavar="NAME=COMMAND", help="a further arm, in every workload")
    p.add_argument("--reps", type=int, default=0, help="runs of each (3; W5: 5)")
    p.add_argument("--records-max", type=int, default=0, help="at most so many records, for a smoke test (no limit)")
    p.add_argument("--attempts", type=int, default=3, help="times a disturbed run is tried (3)")
    p.add_argument("--quiet-cores", type=float, default=0.10, help="others' CPU use, in cores, below which a run starts")
    p.add_argument("--disturbed-cores", type=float, default=0.15, help="others' CPU use above which a run counts as disturbed")
    p.add_argument("--wait-s", type=float, default=900, help="how long to wait for quiet, all together")
    p.add_argument("--retry-until-s", type=float, default=2400, help="no disturbed run is tried again after that long")
    p.add_argument("--run-timeout-s", type=float, default=150)
    a = p.parse_args()
    os.makedirs(a.out, exist_ok=True)
    a.extra_names = []
    for e in a.extra:
        name, cmd = e.split("=", 1)
        ARMS[name] = shlex.split(cmd)
        a.extra_names.append(name)
    only = set(filter(None, a.only.split(",")))
    unknown = only - {w["name"] for w in WORKLOADS}
    if unknown:
        p.error(f"no such workload: {', '.join(unknown)}")
    b = Bench(a)
    t = time.monotonic()
    b.run([w for w in WORKLOADS if (w["name"] in only if only else w["unasked"])])
    print(f"measured in {time.monotonic() - t:.0f} s, {b.waited:.0f} s of it waiting for a quiet machine")


if __name__ == "__main__":
    main()
