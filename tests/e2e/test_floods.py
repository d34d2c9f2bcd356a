"""A flood of bad records delays no healthy key, with the production settings.

Each second has 83 bad records on new keys, and one healthy record. The variable FLOOD_SECONDS sets how long a flood
lasts. With 600, it has 50,000 bad records.
"""

import os

import pytest
from harness.floods import Flood

# A record that keeps failing is logged after about a minute.
FLOOD_S = int(os.environ.get("FLOOD_SECONDS", "90"))
BACKLOG = 50_000
DELAY_MAX_S = 5
# Longer than the bound, so that a failure shows by how much the bound was missed.
WAIT_S = 60

backends = pytest.mark.parametrize("backend", ["kafka", "postgres"])
handlers = pytest.mark.parametrize("handler", ["rust", "http"])


@pytest.mark.ci
def test_a_short_flood(run):
    flood = Flood(run, "kafka", "http")
    flood.start_members(1)
    flood.wait_for_owners()
    check(flood.send_for(15, wait_s=DELAY_MAX_S))


@handlers
@backends
@pytest.mark.parametrize("members", [1, 3])
def test_healthy_keys_pass_a_flood(run, members, backend, handler):
    flood = Flood(run, backend, handler)
    flood.start_members(members)
    flood.wait_for_owners()
    check(flood.send_for(FLOOD_S, WAIT_S))


@handlers
@backends
def test_a_new_group_reads_a_backlog(run, backend, handler):
    """Delays count from the first turn, so the join is not part of them. The flood continues meanwhile."""
    flood = Flood(run, backend, handler)
    flood.send_backlog(BACKLOG)
    flood.start_members(1)
    first = flood.group.members[0].wait_for_work().turns()[0]
    check(flood.send_for(15, WAIT_S, since=first.begun))


def check(figures):
    print(figures, f"load={os.getloadavg()[0]:.1f}")
    assert (figures.unfinished, figures.repeats, figures.overlaps, figures.overtakes) == (0, 0, 0, 0), figures
    assert figures.longest_delay_s < DELAY_MAX_S, figures
