"""Members join, leave and are killed while slow turns run, with `hand_over_after`."""

import signal
import time

import pytest
from harness.deploys import SLOW_KEYS, Group
from harness.effects import permit_events
from harness.histories import merge, ordercheck
from harness.processes import wait_until

KILLS = 50
SLOW_S, DELAY_MAX_S = 20, 10
# An eager rebalance stops all partitions, and a static member drains before its restart. Their delay is only printed.
UNBOUNDED = ["eager", "static"]


def cases(*in_ci):
    kinds = ["postgres", "cooperative", "consumer", *UNBOUNDED]
    pairs = [(kind, handler) for kind in kinds for handler in ("http", "rust")]
    return pytest.mark.parametrize(
        ("kind", "handler"), [pytest.param(*it, marks=[pytest.mark.ci] if it == in_ci else []) for it in pairs]
    )


@cases("cooperative", "http")
def test_a_member_joins_beside_slow_turns(run, kind, handler):
    group, since = working_group(run, kind, handler, "ab")
    group.start_slow_turns(SLOW_S)
    group.start("c", handler).wait_for_work()
    assert kind in UNBOUNDED or len(group.running()) == SLOW_KEYS, "the new member waited for slow turns"
    check(group, kind, since)


@cases("postgres", "rust")
def test_a_member_leaves_with_slow_turns(run, kind, handler):
    group, since = working_group(run, kind, handler, "ab")
    group.start_slow_turns(SLOW_S)
    leaving = group.running()[0].member
    assert leaving.process.stop() == 0
    check(group, kind, since)


@cases()
def test_a_rolling_deploy_beside_slow_turns(run, kind, handler):
    group, since = working_group(run, kind, handler, "abc")
    for old in list(group.members):
        group.start_slow_turns(SLOW_S)
        if kind == "static":
            assert old.process.stop() == 0
            group.start(old.name, handler).wait_for_work()
        else:
            group.start(f"new-{old.name}", handler).wait_for_work()
            old.process.send_signal(signal.SIGTERM)
    check(group, kind, since)


@pytest.mark.parametrize("kind", ["postgres", "cooperative", "consumer"])
def test_the_permit_events_keep_their_order_through_shutdowns_and_kills(run, rng, kills, built, kind):
    """One event in a hundred takes 10 s. Every third stop is a kill, at times of a member that is already leaving."""
    group, events = Group(run, kind), permit_events()
    if kind == "cooperative":
        group.properties += ["session.timeout.ms=6000", "heartbeat.interval.ms=500"]

    def start():
        member = group.start(f"m{len(group.members)}", "rust", hand_over_ms=500)
        wait_until(lambda: member.history.exists() and '"e":"own"' in member.history.read_text(), "a claim")
        return member

    members = [start() for _ in range(3)]
    for stop in range(kills):
        for case, activity, _ in events[len(events) * stop // kills : len(events) * (stop + 1) // kills]:
            group.send(case, 10 if rng.random() < 0.01 else 0, activity=activity)
        # The stops come at random times, and so at every step of a handover.
        time.sleep(rng.uniform(0, 1.5))
        member = members.pop(rng.randrange(len(members)))
        if stop % 6 != 2:
            member.process.send_signal(signal.SIGTERM)
        if stop % 6 == 5:
            time.sleep(rng.uniform(0, 2))
        if stop % 3 == 2:
            member.kill()
        members.append(start())
    group.wait_for_commits(seconds=600)
    outcome = group.finish()

    history = merge(group.members)
    check = ordercheck(run, built, history, "--strict-zombies")
    killed, moved = sum(bool(it.killed_at) for it in group.members), turns_that_outlived_their_claim(history)
    print(f"stops={kills} kills={killed} turns_handed_over={moved} {outcome}\n{check.text()}")
    check.ended()
    assert (outcome.overlaps, outcome.overtakes) == (0, 0)
    assert moved > 0, "no turn was handed over; raise --kills"


def working_group(run, kind, handler, names):
    """Returns members that all have partitions, and the time since which they do."""
    group = Group(run, kind)
    group.send_quick_records()
    for member in [group.start(name, handler) for name in names]:
        member.wait_for_work()
    return group, time.monotonic()


def check(group, kind, since):
    outcome = group.finish(since)
    print(outcome)
    assert (outcome.repeats, outcome.overlaps, outcome.overtakes) == (0, 0, 0)
    assert kind in UNBOUNDED or outcome.longest_quick_delay_s < DELAY_MAX_S


def turns_that_outlived_their_claim(history):
    epochs, count = {}, 0
    for line in history:
        if line["e"] == "own":
            epochs[line.get("p")] = line["ep"]
        elif line["e"] == "end" and line["v"] == "ok":
            count += line["ep"] < epochs.get(line.get("p"), 0)
    return count
