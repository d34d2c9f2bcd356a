#!/usr/bin/env python3
"""Kills the examples about failing records with SIGKILL at random times, restarts them, and checks the results.

`poison` is killed under each policy while events fail, and again during the redrive. It checks its own result. For
the policies that keep the order, this script also checks that every case has all its events in file order.
`order_state_machine` checks that its database has every effect once and in order.

    scripts/kill-policies [--kills 3] [--seed N] [--only POLICY|orders] [--binaries DIR]

Last line: runs=... kills=... failed=0
The exit code is 1 if a check fails.
"""

import sys
import tempfile
from pathlib import Path

from kills import PERMITS, build, check_permits, new_parser, run_and_kill, run_to_end, seeded

POLICIES = ["skip", "block", "dead-letter", "cascade", "park"]
ORDERED_AFTER_REDRIVE = ["block", "cascade", "park"]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--binaries", help="the folder of the built examples (default: build them in release mode)")
    parser.add_argument("--kills", type=int, default=3, help="per program and phase")
    parser.add_argument("--only", choices=[*POLICIES, "orders"])
    args = parser.parse_args()
    chance = seeded(args.seed)
    failed = runs = kills = 0
    for what in [args.only] if args.only else [*POLICIES, "orders"]:
        example = "order_state_machine" if what == "orders" else "poison"
        binary = f"{args.binaries}/{example}" if args.binaries else build(example)
        with tempfile.TemporaryDirectory(prefix="kill-policies-") as folder:
            out, base = Path(folder, "out.csv"), [binary, "--dir", f"{folder}/state"]
            poison = [*base, "--policy", what, "--out", str(out), "--data", str(PERMITS), "--measure", "0"]
            # A redrive has fewer events, so each takes longer to leave time for a kill.
            phases = [[*poison, "--work-ms", "4"], [*poison, "--work-ms", "30", "--redrive"]]
            for command in [[*base, "--orders", str(150 * args.kills)]] if what == "orders" else phases:
                killed = 0
                for _ in range(args.kills):
                    # One kill in four may come while the program opens and fills its logs.
                    mark = "first event" if chance.random() < 0.75 else None
                    killed += run_and_kill(command, mark, chance.uniform(0, 0.25)) is None
                failed += not run_to_end(command, f"{what}: killed {killed} times; ")
                runs, kills = runs + 1, kills + killed
            if what in ORDERED_AFTER_REDRIVE:
                lost, reordered = check_permits(out, PERMITS)
                print(f"{what}: compared with the data: lost={lost} reordered={reordered}", flush=True)
                failed += bool(lost or reordered)
    print(f"runs={runs} kills={kills} failed={failed}")
    # Nothing was tested if every kill came too late.
    sys.exit(1 if failed or not kills else 0)


if __name__ == "__main__":
    main()
