#!/usr/bin/env bash
# Writes a dead letter that has the header `procession-in-order`, and kills the consumer before it commits.
#
#     in_order_fixture.sh PROCESSION FOLDER
set -euo pipefail
procession=$(realpath "$1")
mkdir "$2"
cd "$2"
printf 'k,step\na,finished\na,dead\na,running\n' | "$procession" send orders --key k --partitions 1
printf 'commit_every = "1h"\non_exhausted = { dead_letter = "dead" }\n' >procession.toml
# shellcheck disable=SC2016 # The consumer's shell expands it.
handler='case $(cat) in *dead*) exit 65 ;; *running*) kill -KILL "$PPID" ;; esac'
"$procession" consume orders --subscription billing --config procession.toml --exec "$handler" || [ $? = 137 ]
rm -f {orders,dead}/{.client-*,.leases,.socket,lock,spare.seg}
