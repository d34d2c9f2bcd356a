#!/usr/bin/env bash
# Runs a subscription with the file that `init` prints. It leaves two parked keys, a paused key with finished records
# behind it, a paused tenant, a tenant's limits and an unread record.
#
#     production_fixture.sh PROCESSION FOLDER
set -euo pipefail
procession=$(realpath "$1")
mkdir "$2"
cd "$2"
export PROCESSION_ADMIN_TOKEN=fixture

# Each argument is KEY,STEP.
send() {
    printf '%s\n' k,step "$@" | "$procession" send orders --key k
}

"$procession" init orders --subscription billing >procession.toml
echo 'tenant_separator = "/"' >>procession.toml
# shellcheck disable=SC2016 # The consumer's shell expands it.
handler='row=$(cat); case $row in *bad*) exit 65 ;; esac; echo "$row" >>handled.txt'
"$procession" consume orders --subscription billing --config procession.toml --admin 127.0.0.1:0 --exec "$handler" 2>log &
consumer=$!
trap 'kill "$consumer" 2>/dev/null || true' EXIT
until PROCESSION_ADMIN_URL=$(grep -so -m 1 'http://127[0-9.:]*' log); do kill -0 "$consumer"; sleep 0.1; done
export PROCESSION_ADMIN_URL

handled() {
    until [ "$(grep -sc . handled.txt)" = "$1" ]; do kill -0 "$consumer"; sleep 0.1; done
}

send acme/{ok,parked,paused},0 globex/{parked,paused},0
handled 5
"$procession" admin pause acme/paused
"$procession" admin limit --tenant acme --concurrency 5 --weight 3
send {acme,globex}/parked,{bad,2}
until [ "$("$procession" parked list --log billing-parked --json | grep -c '"letters":2')" = 2 ]; do
    kill -0 "$consumer"
    sleep 0.1
done
"$procession" admin pause --tenant globex
send {acme,globex}/paused,{1,2} acme/ok,1 initech/{a,b,c,d,e,f,g,h}{1,2,3},0
handled 30
kill -TERM "$consumer"
wait "$consumer"
send acme/ok,unread
rm -f log handled.txt {orders,billing-parked}/{.client-*,.controls.lock,.leases,.socket,lock,spare.seg}
