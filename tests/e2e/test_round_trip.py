#!/usr/bin/env bash
# Sends three records with an installed CLI and consumes them, with no environment variables except PATH.
#
#     scripts/check-round-trip BINARY file|postgres|kafka|kafka-tls|kafka-roots
#
# Run it under `scripts/postgres run --` or `scripts/kafka run --` for those backends. `kafka-roots` takes the broker's
# certificate from SSL_CERT_FILE, and then from the system's roots in a private mount namespace, which needs root.
set -euo pipefail
usage() {
    echo "usage: scripts/check-round-trip BINARY file|postgres|kafka|kafka-tls|kafka-roots" >&2
    exit 2
}
[ $# = 2 ] || usage
cli=(timeout 120 env -i PATH=/usr/bin:/bin "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The broker's user `writer` has access to topics and groups with this prefix.
name=open-$RANDOM

create_topic() {
    cat >"$work/CreateTopic.java" <<'JAVA'
import java.util.*;
import org.apache.kafka.clients.admin.*;

class CreateTopic {
    public static void main(String[] args) throws Exception {
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", args[0]))) {
            admin.createTopics(List.of(new NewTopic(args[1], 1, (short) 1))).all().get();
        }
    }
}
JAVA
    java -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp "$PROCESSION_KAFKA_LIBS/*" \
        "$work/CreateTopic.java" "$PROCESSION_KAFKA" "$name"
}

create_secure_topic() {
    create_topic
    log=("kafka://$PROCESSION_KAFKA_SECURE/$name" -X security.protocol=SASL_SSL -X sasl.mechanism=SCRAM-SHA-256
        -X sasl.username=writer -X sasl.password=writer-secret)
}

case $2 in
    file) log=("$work/orders") ;;
    postgres) log=("$PROCESSION_POSTGRES?log=$name") ;;
    kafka)
        create_topic
        log=("kafka://$PROCESSION_KAFKA/$name")
        ;;
    kafka-tls)
        create_secure_topic
        log+=(-X "ssl.ca.location=$PROCESSION_KAFKA_CA")
        ;;
    kafka-roots)
        create_secure_topic
        (! "${cli[@]}" cat "${log[@]}") 2>&1 | grep -F certificate
        timeout 120 env -i PATH=/usr/bin:/bin "SSL_CERT_FILE=$PROCESSION_KAFKA_CA" "$1" cat "${log[@]}"
        # shellcheck disable=SC2016 # For the inner shell.
        cli=(unshare --mount --propagation private sh -ec '
            mount --bind -o ro "$PROCESSION_KAFKA_CA" /etc/ssl/certs/ca-certificates.crt
            exec "$@"' - "${cli[@]}")
        ;;
    *) usage ;;
esac

"${cli[@]}" --version
printf 'order,step\n7,placed\n7,paid\n7,shipped\n' | "${cli[@]}" send "${log[@]}" --key order
"${cli[@]}" consume "${log[@]}" --subscription "$name" --until-end | tee "$work/consumed"
[ "$(grep -oE 'placed|paid|shipped' "$work/consumed" | xargs)" = "placed paid shipped" ]
echo "$2=ok"
