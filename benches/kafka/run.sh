#!/usr/bin/env bash
# Everything in one command: build, start the broker, measure, report, stop the broker.
#
#   ./run.sh                                       all workloads, all arms (over an hour on two quiet cores)
#   ./run.sh --only W0,WZ --arms 'pc-key-.*'       some of it
#   ./run.sh --extra mine='path/to/arm --flag'     a further arm in every workload, see README.md
#   ./run.sh --reps 1 --wait-s 0                   quick and dirty
#
# Results go to ./out (runs.csv, summary.csv, table.md). PCBENCH_PORT, PCBENCH_DATA: see broker.sh. PCBENCH_JAVA_OPTS:
# JVM flags of the Java arms (-Xmx2g).
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
type -P time >/dev/null || { echo "GNU time is missing: apt-get install time" >&2; exit 1; }
(cd "$here/rust" && cargo build --release)
(cd "$here/procession" && cargo build --release)
(cd "$here/prosody" && cargo build --release)
[ -e "$here/java/libs/.complete" ] || (cd "$here/java" && mvn -q -B dependency:copy-dependencies -DoutputDirectory=libs -DincludeScope=runtime && touch libs/.complete)
(cd "$here/java" && mvn -q -B compile)
trap '"$here/broker.sh" stop' EXIT
eval "$("$here/broker.sh" start | tail -1 | tr ' ' '\n' | grep -E '^(broker|pid)=[0-9.:]+$')"
python3 "$here/measure.py" --brokers "$broker" --broker-pid "$pid" "$@"
