#!/usr/bin/env bash
# aquatic_ws 0.9.0 (crates.io) replies to a WebRTC answer as if it were an announce.
#
# Behaviour: besides relaying the answer, it sends the answering peer counts and an `interval`. A benchmark that counts
# responses therefore credits it with one more for each answer.
#
# Output seen:
#   offerer gets: answer
#   answerer gets: reply with interval 120
#
# Needs Python with pip, cargo, and a kernel with io_uring. The build takes several minutes.
set -euo pipefail
dir=$(mktemp -d)
trap '[[ -z ${tracker:-} ]] || kill "$tracker"; rm -rf "$dir"' EXIT
cd "$dir"
python3 -m pip install --quiet --disable-pip-version-check --target . websockets==15.0.1 2>/dev/null
# Rust 1.95 rejects a dependency in its lock file.
cargo install --quiet --version 0.9.0 --root . aquatic_ws 2>/dev/null

printf '[network]\naddress = "127.0.0.1:16971"\n' >aquatic.toml
bin/aquatic_ws -c aquatic.toml &>/dev/null &
tracker=$!

cat >check.py <<'PYTHON'
import json, time
from websockets.sync.client import connect

def join(peer, **fields):
    for _ in range(100):
        try:
            socket = connect("ws://127.0.0.1:16971", proxy=None)
            break
        except OSError:
            time.sleep(0.1)
    send(socket, peer, **fields)
    socket.recv(10)
    return socket

def send(socket, peer, **fields):
    socket.send(json.dumps({"action": "announce", "info_hash": "t" * 20, "peer_id": peer * 20, "left": 1, **fields}))

def describe(socket):
    message = json.loads(socket.recv(10))
    return "answer" if "answer" in message else f"reply with interval {message['interval']}"

answerer = join("a")
offerer = join("o", numwant=1, offers=[{"offer_id": "i" * 20, "offer": {"type": "offer", "sdp": "v=0\r\n"}}])
offer = json.loads(answerer.recv(10))
send(answerer, "a", to_peer_id=offer["peer_id"], offer_id=offer["offer_id"], answer={"type": "answer", "sdp": "v=0\r\n"})
print("offerer gets:", describe(offerer))
print("answerer gets:", describe(answerer))
offerer.close()
answerer.close()
PYTHON

output=$(timeout 100 python3 check.py)
echo "$output"
[[ $output == $'offerer gets: answer\nanswerer gets: reply with interval 120' ]]
