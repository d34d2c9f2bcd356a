#!/usr/bin/env bash
# Checks that a CLI with the feature `postgres-tls` accepts a server's certificate only if it is trusted.
#
#     scripts/postgres run -- scripts/check-postgres-tls BINARY
set -euo pipefail
cli=$1 home=$PROCESSION_POSTGRES_STATE/home
url="${PROCESSION_POSTGRES/127.0.0.1/localhost}?log=orders&sslmode=verify-full"

openssl req -x509 -newkey rsa:2048 -nodes -keyout "$home/data/server.key" -out "$home/data/server.crt" \
    -subj /CN=localhost -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE 2>/dev/null
chown --reference "$home/data" "$home/data/server.key"
echo 'ssl = on' >>"$home/data/postgresql.conf"
"$(dirname "$0")/postgres" restart --state "$PROCESSION_POSTGRES_STATE"

trusted="$url&sslrootcert=$home/data/server.crt"
printf 'order,step\na,paid\n' | "$cli" send "$trusted" --key order
"$cli" cat "$trusted" | grep paid
if output=$("$cli" cat "$url" 2>&1); then
    echo "an unknown certificate was accepted" >&2
    exit 1
fi
grep certificate <<<"$output"
echo tls=ok
