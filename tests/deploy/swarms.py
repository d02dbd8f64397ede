"""Announces new peers at a steady rate, and later checks that the tracker has every one of them.

No peer announces again, so none can hide a loss. Peer N has its own address, and in private mode it is user N, who
uploads N bytes. The sources must be local addresses, so this runs only in the clients' namespace of kubernetes.sh.
"""

import argparse
import hashlib
import ipaddress
import itertools
import json
import re
import signal
import socket
import struct
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

PORT = 6969
MAX_PEERS = 30_000
PEERS_PER_SWARM = 20
PEERS_PER_SECOND = 10
TIMEOUT = 3
MAX_ATTEMPTS = 40
# A crash may lose what the tracker has answered this many seconds before, because no other node has it yet.
REPLICATION_DELAY = 0.25
STARTED = 2

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("mode", choices=["public", "private"])
parser.add_argument("address")
parser.add_argument("command", choices=["users", "torrents", "announce", "peers", "totals"])
args = parser.parse_args()
# One line for each answered peer: its number, and the Unix times of its first request and its last reply.
log = Path(f"{args.mode}.peers")
failures = []


def address_of(peer):
    return ipaddress.ip_address("11.0.0.1") + peer * 256


def passkey(peer):
    return hashlib.md5(f"user {peer}".encode()).hexdigest()


def info_hash(swarm):
    return hashlib.sha1(f"swarm {swarm}".encode()).digest()


def connect(peer, kind):
    sock = socket.socket(socket.AF_INET, kind)
    sock.settimeout(TIMEOUT)
    sock.bind((str(address_of(peer)), 0))
    sock.connect((args.address, PORT))
    return sock


def path(peer):
    return f"/announce/{passkey(peer)}" if args.mode == "private" else "/announce"


def over_udp(peer, swarm, event, uploaded):
    with connect(peer, socket.SOCK_DGRAM) as sock:
        sock.send(struct.pack(">QII", 0x41727101980, 0, 0))
        request = sock.recv(2048)[8:16] + struct.pack(">II20s20s", 1, 0, info_hash(swarm), b"-qB5000-%012d" % peer)
        request += struct.pack(">QQQIIIiH", 0, 1, uploaded, event, 0, peer, 200, 6881)
        # The path is an option of BEP 41.
        sock.send(request + bytes([2, len(path(peer))]) + path(peer).encode())
        reply = sock.recv(2048)
    if reply[:4] != struct.pack(">I", 1):
        raise OSError(f"refused: {reply[8:]}")
    return reply[20:]


def over_http(peer, swarm, event, uploaded):
    query = f"info_hash={quote(info_hash(swarm), safe='')}&peer_id=-qB5000-{peer:012}&port=6881&left=1&downloaded=0&compact=1"
    query += f"&numwant=200&uploaded={uploaded}{'&event=started' if event == STARTED else ''}"
    with connect(peer, socket.SOCK_STREAM) as sock:
        sock.send(f"GET {path(peer)}?{query} HTTP/1.1\r\nHost: tracker\r\nConnection: close\r\n\r\n".encode())
        reply = sock.makefile("rb").read()
    peers = re.search(rb"5:peers(\d+):", reply)
    if not peers:
        raise OSError(f"refused: {reply}")
    return reply[peers.end() :][: int(peers[1])]


def announce(peer, swarm, event, uploaded):
    """Repeats an announce until it is answered, and returns the compact peers of the reply."""
    for _ in range(MAX_ATTEMPTS):
        try:
            return (over_udp if peer % 2 else over_http)(peer, swarm, event, uploaded)
        except OSError as error:
            failures.append(f"{time.strftime('%T')} peer {peer}: {error}")
            time.sleep(0.5)
    sys.exit(f"no reply: {failures[-1]}")


def join(peer):
    began = time.time()
    announce(peer, peer // PEERS_PER_SWARM, STARTED, 0)
    announce(peer, peer // PEERS_PER_SWARM, 0, peer)
    return f"{peer} {began} {time.time()}\n"


def announce_until_terminated():
    """Prints how many requests have failed, and how many were sent."""
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    log.touch()
    joins = []
    with ThreadPoolExecutor(256) as pool:
        for peer in itertools.count(len(log.read_text().splitlines()) + 1):
            if stop.wait(1 / PEERS_PER_SECOND):
                break
            joins.append(pool.submit(join, peer))
    with log.open("a") as file:
        file.writelines(join.result() for join in joins)
    print(*failures[:5], sep="\n", file=sys.stderr)
    print(len(failures), len(failures) + 2 * len(joins))


def safe_peers():
    """Returns the peers that must have survived. The file `power-cuts` has two Unix times around each cut."""
    cuts = [[float(at) for at in line.split()] for line in Path("power-cuts").read_text().splitlines()]
    peers = set()
    for line in log.read_text().splitlines():
        peer, began, ended = map(float, line.split())
        if not any(began < after and ended > before - REPLICATION_DELAY for before, after in cuts):
            peers.add(int(peer))
    assert peers
    return peers


def report(wrong, expected):
    print(f"{len(wrong)} of {len(expected)}")
    if wrong:
        sys.exit(f"for example: {sorted(wrong)[:20]}")


def check_peers():
    def listed(swarm):
        # Observers have their own numbers, so that they repeat no peer's announce.
        compact = announce(MAX_PEERS + swarm, swarm, 0, 0)
        addresses = {compact[at : at + 4] for at in range(0, len(compact), 6)}
        members = range(swarm * PEERS_PER_SWARM, (swarm + 1) * PEERS_PER_SWARM)
        return {peer for peer in members if address_of(peer).packed in addresses}

    expected = safe_peers()
    with ThreadPoolExecutor(4) as pool:
        found = set().union(*pool.map(listed, {peer // PEERS_PER_SWARM for peer in expected}))
    report(expected - found, expected)


def check_totals():
    """Reads the output of `tidings private user list --json`. No cut excuses a total that is too high."""
    uploaded = {user["id"]: user["totals"]["uploaded"] for user in json.load(sys.stdin)}
    expected = safe_peers()
    too_high = {user for user, total in uploaded.items() if total > user}
    report(too_high | {user for user in expected if uploaded.get(user) != user}, expected)


SWARMS = MAX_PEERS // PEERS_PER_SWARM
if args.command == "users":
    for user in range(1, MAX_PEERS + SWARMS):
        print(json.dumps({"id": user, "name": f"user{user}", "passkey": passkey(user)}))
elif args.command == "torrents":
    for swarm in range(SWARMS):
        print(json.dumps({"id": swarm + 1, "info_hash": info_hash(swarm).hex()}))
else:
    {"announce": announce_until_terminated, "peers": check_peers, "totals": check_totals}[args.command]()
