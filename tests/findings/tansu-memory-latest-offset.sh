#!/usr/bin/env bash
# Tansu 0.6.0: with the memory engine, the latest offset of a partition is too low.
#
# Behaviour: ListOffsets answers "latest" with the base offset of the last batch plus one, instead of the offset after
# its last record. The SQLite engine is right. A reader that stops at that watermark silently misses the rest of the
# batch, so `tidings events replay` waits for the end-of-partition event instead.
#
# Output seen, after one batch of 100 records:
#   memory: watermarks (0, 1), 100 records read
#   sqlite: watermarks (0, 100), 100 records read
#
# Building Tansu takes about seven minutes. TANSU names an existing binary of that version instead.
set -euo pipefail
dir=$(mktemp -d)
brokers=()
trap 'kill "${brokers[@]}" 2>/dev/null; rm -rf "$dir"' EXIT
[[ -n ${TANSU:-} ]] || cargo install --quiet --locked --debug --root "$dir" --features dynostore,libsql tansu@0.6.0
tansu=${TANSU:-$dir/bin/tansu}
cd "$dir"
port=19493
for engine in memory://tansu/ sqlite://tansu.db; do
    url=tcp://127.0.0.1:$((port++))
    "$tansu" broker --listener-url $url --advertised-listener-url $url --storage-engine $engine >/dev/null &
    brokers+=($!)
done
python3 -m pip install --quiet --disable-pip-version-check --target . confluent-kafka==2.13.2 2>/dev/null

output=$(python3 - <<'END'
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

for engine, port in ("memory", 19493), ("sqlite", 19494):
    config = {"bootstrap.servers": f"127.0.0.1:{port}", "log_level": 0}
    admin = AdminClient(config)
    admin.create_topics([NewTopic("example", 1, 1)])["example"].result(30)
    producer = Producer(config | {"linger.ms": 1000})
    producer.list_topics("example", 30)
    for number in range(100):
        producer.produce("example", str(number), partition=0)
    assert producer.flush(30) == 0
    consumer, partition = Consumer(config | {"group.id": "example"}), TopicPartition("example", 0, 0)
    watermarks = consumer.get_watermark_offsets(partition, 30)
    consumer.assign([partition])
    print(f"{engine}: watermarks {watermarks}, {len(consumer.consume(100, 30))} records read")
END
)
echo "$output"
[[ $output == $'memory: watermarks (0, 1), 100 records read\nsqlite: watermarks (0, 100), 100 records read' ]]
