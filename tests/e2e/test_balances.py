"""The example `balances` keeps right balances through joins, stops, kills, a seek and a redrive."""

import json
import subprocess
import time
from collections import defaultdict
from contextlib import contextmanager

import pytest
from confluent_kafka import Producer
from harness.processes import WAIT_S, wait_until

KILLS = 4
ACCOUNTS = [f"account-{number}" for number in range(40)]
FEE = 7


@pytest.mark.parametrize("backend", ["file", "postgres", "kafka"])
def test_the_balances_are_right(run, rng, kills, backend):
    ledger = Ledger(run, rng, backend)
    fees = [{"account": account, "cents": FEE} for account in ACCOUNTS[::2]]
    run.cli("send", ledger.log("fees"), "--key", "account", given=lines_of(fees))
    ledger.send(500)
    members = [ledger.start()]
    ledger.wait()
    for _ in range(kills):
        members.append(ledger.start())
        ledger.send(2000)
        members.pop(0).kill()
        members.append(ledger.start())
        ledger.send(2000)
        # A program that has only just started has no signal handler yet.
        members[0].printed("(partition assigned)")
        assert members.pop(0).stop() == 0
    ledger.wait()

    # The next owner must restore the balances behind the open transaction.
    with ledger.open_transaction():
        ledger.send(500)
        ledger.wait_for_commits()
        assert members.pop().stop() == 0
        members.append(ledger.start())
        ledger.send(500)
        time.sleep(0 if backend == "file" else 15)
    ledger.wait()

    assert members.pop().stop() == 0
    run.cli("seek", ledger.log("entries"), "--subscription=ledger", "--to=earliest", "--execute")
    members.append(ledger.start())
    ledger.send(500)
    ledger.wait()

    ledger.send_rows([{"account": ACCOUNTS[0], "cents": "ten"}])
    ledger.expect(ACCOUNTS[0], 10)
    ledger.send(500)
    ledger.wait_for_commits()
    assert members.pop().stop() == 0
    members.append(ledger.start())
    parked = ["--log", ledger.log("ledger-parked")]
    first = json.loads(run.cli("parked", "show", *parked, ACCOUNTS[0], "--json").lines()[0])
    run.cli("parked", "supersede", *parked, first["id"], "--payload", '{"cents": 10}')
    run.cli("parked", "redrive", *parked, ACCOUNTS[0])
    ledger.wait()

    # A dead letter that later entries have passed is not taken for a repeat.
    ledger.send_rows([{"account": ACCOUNTS[1], "cents": "ten"}])
    ledger.wait_for_commits()
    run.cli("parked", "release", *parked, ACCOUNTS[1])
    ledger.send(500)
    ledger.wait()
    first = json.loads(run.cli("dead", "show", *parked, ACCOUNTS[1], "--json").lines()[0])
    run.cli("dead", "supersede", *parked, first["id"], "--payload", '{"cents": 10}')
    run.cli("dead", "redrive", *parked, ACCOUNTS[1])
    members[0].printed("(remains a dead letter: permanent failure: a later entry is booked)")
    assert len(run.cli("dead", "show", *parked, ACCOUNTS[1], "--json").lines()) == 1
    assert members.pop().stop() == 0
    assert ledger.repeats() == 0 or backend == "file"
    print(f"kills={kills} entries={sum(map(len, ledger.expected.values()))} repeats={ledger.repeats()} wrong=0")


def lines_of(rows):
    return "".join(json.dumps(row) + "\n" for row in rows)


class Ledger:
    def __init__(self, run, rng, backend):
        self.run, self.rng, self.backend = run, rng, backend
        # The balance of each account after each of its entries.
        self.expected = defaultdict(list)
        if backend == "kafka":
            self.kafka = run.private_kafka()
            self.kafka.create("entries", 4, {})
            self.kafka.create("balances", 3, {"cleanup.policy": "compact"})
            self.kafka.create("fees", 2, {"cleanup.policy": "compact"})
        elif backend == "postgres":
            self.database = run.postgres.new_database()

    def log(self, name):
        if self.backend == "kafka":
            return self.kafka.log(name)
        return name if self.backend == "file" else f"{self.database}?log={name}"

    def start(self):
        return self.run.start([self.run.example("balances"), self.log("entries")])

    def send(self, count):
        rows = [{"account": self.rng.choice(ACCOUNTS), "cents": self.rng.randint(-999, 999)} for _ in range(count)]
        for row in rows:
            self.expect(row["account"], row["cents"])
        self.send_rows(rows)

    def send_rows(self, rows):
        self.run.cli("send", self.log("entries"), "--key", "account", given=lines_of(rows))

    def expect(self, account, cents):
        balances = self.expected[account]
        balances.append((balances[-1] if balances else 0) + cents - (FEE if account in ACCOUNTS[::2] else 0))

    def outputs(self):
        """The account and the number of entries of each output, whose balance is checked."""
        printed = self.run.start([self.run.binary, "cat", self.log("balances"), "--json"])
        # The first member creates the log.
        records = map(json.loads, printed.lines() if printed.wait() == 0 else [])
        outputs = [(record["key"], json.loads(record["payload"])) for record in records]
        for account, output in outputs:
            assert output["cents"] == self.expected[account][output["entries"] - 1], (account, output)
        return [(account, output["entries"]) for account, output in outputs]

    def repeats(self):
        outputs = self.outputs()
        return len(outputs) - len(set(outputs))

    def wait(self):
        wanted = {(account, count + 1) for account, all in self.expected.items() for count in range(len(all))}
        wait_until(lambda: set(self.outputs()) == wanted, "a balance for each entry", 2 * WAIT_S, poll_s=0.5)

    def wait_for_commits(self):
        def is_finished():
            status = self.run.cli("status", self.log("entries"), "--subscription=ledger", "--json")
            return all(json.loads(line)["lag"] == 0 for line in status.lines())

        wait_until(is_finished, "a lag of 0", poll_s=0.5)

    @contextmanager
    def open_transaction(self):
        """Another client writes a false balance, and aborts at the end."""
        false = json.dumps({"cents": 1, "entries": 10**9, "booked": {}})
        if self.backend == "kafka":
            settings = {"bootstrap.servers": self.kafka.brokers, "transactional.id": "other"}
            producer = Producer(settings | {"transaction.timeout.ms": 300_000})
            producer.init_transactions(WAIT_S)
            producer.begin_transaction()
            for partition in range(3):
                producer.produce("balances", key=ACCOUNTS[0], value=false, partition=partition)
            assert producer.flush(WAIT_S) == 0
            yield
            producer.abort_transaction(WAIT_S)
        elif self.backend == "postgres":
            command, pipe = self.run.postgres.psql_command(self.database), subprocess.PIPE
            with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as psql:
                send = f"procession_send('balances', '{ACCOUNTS[0]}', '{false}')"
                print(f"BEGIN; SELECT 'sent' FROM {send};", file=psql.stdin, flush=True)
                assert psql.stdout.readline() == "sent\n"
                yield
        else:
            yield
