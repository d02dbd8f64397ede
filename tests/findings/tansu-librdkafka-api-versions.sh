#!/usr/bin/env bash
# Tansu 0.6.0 and librdkafka 2.0.2: the client cannot get past the first request, so Debian 12's kcat cannot use Tansu.
#
# Behaviour: Tansu's ApiVersions v3 response ends with four tagged fields that hold their default values. librdkafka
# 2.0.2 fails to parse that response, logs a read underflow that blames a broker older than 0.10, and reports a
# transport failure. librdkafka 2.13.2 accepts the same response. tests/setup therefore takes kcat from conda-forge.
#
# Output seen:
#   2.0.2: _TRANSPORT, read underflow logged
#   2.13.2: 1 broker
#
# Building Tansu takes about seven minutes. TANSU names an existing binary of that version instead.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill "${broker:-}" 2>/dev/null; rm -rf "$dir"' EXIT
[[ -n ${TANSU:-} ]] || cargo install --quiet --locked --debug --root "$dir" --features dynostore,libsql tansu@0.6.0
url=tcp://127.0.0.1:19492
"${TANSU:-$dir/bin/tansu}" broker --listener-url $url --advertised-listener-url $url --storage-engine memory://tansu/ >/dev/null &
broker=$!

output=$(for version in 2.0.2 2.13.2; do
    python3 -m pip install --quiet --disable-pip-version-check --target "$dir/$version" "confluent-kafka==$version" 2>/dev/null
    PYTHONPATH=$dir/$version python3 - "${url#tcp://}" 2>"$dir/log" <<'END'
import sys
from confluent_kafka import KafkaException, Producer, libversion

try:
    result = f"{len(Producer({'bootstrap.servers': sys.argv[1]}).list_topics(timeout=5).brokers)} broker"
except KafkaException as error:
    result = error.args[0].name()
print(f"{libversion()[0]}: {result}", end="")
END
    if grep -q 'Read underflow' "$dir/log"; then echo ", read underflow logged"; else echo; fi
done)
echo "$output"
[[ $output == $'2.0.2: _TRANSPORT, read underflow logged\n2.13.2: 1 broker' ]]
