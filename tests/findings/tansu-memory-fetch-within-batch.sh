#!/usr/bin/env bash
# Tansu 0.6.0: with the memory engine, a fetch from an offset within a batch omits the rest of that batch.
#
# Behaviour: the reply starts with the next batch, instead of the one that contains the offset. The SQLite engine is
# right. Compacted topics have gaps too, so the client reports no error, and a reader that resumes from a saved offset
# silently loses records.
#
# Output seen, after three batches of ten records:
#   memory: from offset 5, 20 records read, starting at 10
#   sqlite: from offset 5, 25 records read, starting at 5
#
# Building Tansu takes about seven minutes. TANSU names an existing binary of that version instead.
set -euo pipefail
dir=$(mktemp -d)
brokers=()
trap 'kill "${brokers[@]}" 2>/dev/null; rm -rf "$dir"' EXIT
[[ -n ${TANSU:-} ]] || cargo install --quiet --locked --debug --root "$dir" --features dynostore,libsql tansu@0.6.0
tansu=${TANSU:-$dir/bin/tansu}
cd "$dir"
port=19495
for engine in memory://tansu/ sqlite://tansu.db; do
    url=tcp://127.0.0.1:$((port++))
    "$tansu" broker --listener-url $url --advertised-listener-url $url --storage-engine $engine >/dev/null &
    brokers+=($!)
done
python3 -m pip install --quiet --disable-pip-version-check --target . confluent-kafka==2.13.2 2>/dev/null

output=$(python3 - <<'END'
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

for engine, port in ("memory", 19495), ("sqlite", 19496):
    config = {"bootstrap.servers": f"127.0.0.1:{port}", "log_level": 0}
    admin = AdminClient(config)
    admin.create_topics([NewTopic("example", 1, 1)])["example"].result(30)
    producer = Producer(config | {"linger.ms": 1000})
    producer.list_topics("example", 30)
    for batch in range(3):
        for number in range(10):
            producer.produce("example", str(number), partition=0)
        assert producer.flush(30) == 0
    consumer = Consumer(config | {"group.id": "example"})
    consumer.assign([TopicPartition("example", 0, 5)])
    records = consumer.consume(25, 10)
    assert not any(record.error() for record in records)
    print(f"{engine}: from offset 5, {len(records)} records read, starting at {records[0].offset()}")
END
)
echo "$output"
[[ $output == $'memory: from offset 5, 20 records read, starting at 10\nsqlite: from offset 5, 25 records read, starting at 5' ]]
