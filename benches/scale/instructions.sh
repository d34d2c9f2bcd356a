#!/usr/bin/env bash
# Counts the instructions per record of a no-op pass over a file log with 8 partitions. Needs valgrind.
# It uses cachegrind, which is faster than callgrind: a consumer that runs slowly may isolate groups.
#
#     benches/scale/instructions.sh BINARY...
#
# Each BINARY is a release build of `scale`. The first one fills the logs and is the baseline.
set -euo pipefail
records=200000

[ $# -gt 0 ] || { echo "usage: $0 BINARY..." >&2 && exit 2; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Prints the argument of `scale --child` for a log, a number of keys and a step.
job() {
    printf '{"location":{"File":"%s"},"records":{"count":%s,"payload_bytes":100,"keys":{"Cycle":%s}},' \
        "$1" "$records" "$2"
    printf '"step":%s,"limits":{"seconds":3600,"rss_mib":6144}}' "$3"
}

# Prints the instructions that a binary takes to consume the first records of the log.
count() {
    local handler='{"pause_ms":0,"turn_ms":0,"fails":false}'
    valgrind --tool=cachegrind --cache-sim=no --log-file="$work/messages" --cachegrind-out-file="$work/counts" \
        "$1" --child "$(job "$work/log" "$keys" "{\"Consume\":[{\"start\":0,\"end\":$2},$handler]}")" >/dev/null &&
        sed -n 's/^summary: //p' "$work/counts"
}

printf '| Keys | Binary | Instructions/record | Relative |\n|--:|---|--:|--:|\n'
for keys in 10000 10; do
    "$1" --child "$(job "$work/$keys" "$keys" "{\"Append\":{\"start\":0,\"end\":$records}}")" >/dev/null
    baseline=
    for binary; do
        rm -rf "$work/log"
        cp -r "$work/$keys" "$work/log"
        total=$(count "$binary" "$records")
        # A second run finds no records, which leaves the cost of opening the log.
        fixed=$(count "$binary" 0)
        total=$((total - fixed))
        : "${baseline:=$total}"
        ratio=$(awk "BEGIN {printf \"%.3f\", $total / $baseline}")
        echo "| $keys | $binary | $((total / records)) | $ratio |"
    done
done
