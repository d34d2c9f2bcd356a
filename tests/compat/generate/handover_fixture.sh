#!/usr/bin/env bash
# Hands over two turns in a shutdown, lets one of them finish, and kills the consumer while the other runs.
#
#     handover_fixture.sh PROCESSION FOLDER
set -euo pipefail
procession=$(realpath "$1")
mkdir "$2"
cd "$2"
printf 'k,n\nfinished,0\nrunning,0\nfinished,1\nrunning,1\n' | "$procession" send orders --key k --partitions 1
printf 'hand_over_after = "100ms"\ndrain_within = "1h"\n' >procession.toml
# shellcheck disable=SC2016 # The consumer's shell expands it.
handler='stored() { until grep -qa "$1" orders/controls-* 2>/dev/null; do sleep 0.1; done; }
case $PROCESSION_KEY in
    finished) touch begun; stored runs, ;;
    running) until rm begun 2>/dev/null; do sleep 0.1; done; kill -TERM "$PPID"; stored done,; kill -KILL "$PPID" ;;
esac'
"$procession" consume orders --subscription billing --member-name old --config procession.toml --concurrency 2 \
    --exec "$handler" || [ $? = 137 ]
rm -f procession.toml orders/{.client-*,.controls.lock,.leases,.socket,lock,spare.seg}
