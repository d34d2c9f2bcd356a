"""Merges the histories that members have recorded, and checks them with ordercheck."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .deploys import Member
from .processes import Process
from .run import Run

Line = dict[str, Any]


def merge(members: Sequence[Member]) -> list[Line]:
    """One history of all members. A claim or a commit that raced with a newer claim proves nothing."""
    lines: list[Line] = [json.loads(line) for it in members for line in it.history.read_text().split("\n")[:-1]]
    lines += [{"t": it.killed_at * 1e9, "e": "crash", "m": it.id} for it in members if it.killed_at]
    history: list[Line] = []
    stored: set[tuple[int | None, int]] = set()
    claims: dict[int | None, list[Line]] = {}
    for line in sorted(lines, key=lambda it: it["t"]):
        if line["e"] == "stored":
            # Each member reports the records that it reads.
            if (place := (line.get("p"), line["o"])) in stored:
                continue
            stored.add(place)
        elif line["e"] in ("own", "commit"):
            owners = claims.setdefault(line.get("p"), [])
            newer = next((it for it in owners if it["ep"] > line["ep"]), None)
            has_raced = newer and newer["t"] > line.get("asked", line["t"])
            if line["e"] == "own":
                if has_raced:
                    continue
                owners.append(line)
            elif has_raced and line["res"] == "ok":
                line["res"] = "unknown"
        history.append(line)
    return [line | {"t": ticket} for ticket, line in enumerate([*history, {"e": "finish"}], 1)]


def ordercheck(run: Run, built: Path, history: list[Line], *options: str) -> Process:
    """Returns the process after it has ended, with whatever exit code."""
    (run.folder / "history.jsonl").write_text("".join(json.dumps(line) + "\n" for line in history))
    check = run.start([str(built / "ordercheck"), "check", *options, "history.jsonl"])
    check.wait()
    return check


def last_owners(members: Sequence[Member]) -> dict[int, Member]:
    """The member that has claimed each partition with the highest epoch."""
    claims = [
        (json.loads(line), member)
        for member in members
        if member.history.exists()
        for line in member.history.read_text().split("\n")[:-1]
        if '"e":"own"' in line
    ]
    claims.sort(key=lambda claim: claim[0]["ep"])
    return {line.get("p", 0): member for line, member in claims}
