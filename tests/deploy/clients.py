"""Announces like the clients of a public tracker, and prints how many got no reply.

Each request comes from a new port. A third use HTTP, and half of those leave their connection open. Nothing is repeated
over UDP. The sources must be local addresses, so this runs only in the router's namespace of tests/deploy/vm.sh.
"""

import argparse
import hashlib
import ipaddress
import selectors
import socket
import struct
import time
from collections import deque
from urllib.parse import quote

TORRENTS_PER_HOST = 20
PEERS_PER_TORRENT = 6
TIMEOUT = 15
# Announces per second, below the threshold of the flood rules.
FILL_RATE = 25_000
CONNECT = struct.pack(">QII", 0x41727101980, 0, 0)

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("address", type=ipaddress.ip_address)
parser.add_argument("--port", type=int, default=6969)
parser.add_argument("--peers", type=int, default=100_000)
parser.add_argument("--fill", action="store_true", help="announce every peer once over UDP")
parser.add_argument("--rate", type=int)
parser.add_argument("--seconds", type=int)
args = parser.parse_args()
hosts = args.peers // TORRENTS_PER_HOST


def open_socket(peer, kind):
    """Returns a socket with the address of a peer. A /24 has about two hosts."""
    host = peer % hosts
    if args.address.version == 4:
        family, source = socket.AF_INET, ipaddress.ip_address("11.0.0.1") + host * 101
    else:
        family, source = socket.AF_INET6, ipaddress.ip_address("2001:db8::1") + (host << 72)
    sock = socket.socket(family, kind | socket.SOCK_NONBLOCK)
    sock.bind((str(source), 0))
    sock.connect_ex((str(args.address), args.port))
    return sock


def info_hash(peer):
    return hashlib.sha1(str(peer // PEERS_PER_TORRENT).encode()).digest()


def udp_announce(connection_id, peer):
    left = 1000 if peer % 4 == 0 else 0
    return connection_id + struct.pack(">II20s20sQQQIIIiH", 1, 0, info_hash(peer), b"-" * 20, 0, left, 0, 0, 0, 0, 200, 6881)


def udp_client(sock, peers):
    """Like the other clients, a generator that yields the event which it waits for, and returns whether it was served."""
    sock.send(CONNECT)
    yield selectors.EVENT_READ
    connection_id = sock.recv(2048)[8:16]
    for peer in peers:
        sock.send(udp_announce(connection_id, peer))
    for _ in peers:
        yield selectors.EVENT_READ
        if sock.recv(2048)[:4] != struct.pack(">I", 1):
            return False
    return True


def http_client(sock, peer, headers):
    yield selectors.EVENT_WRITE
    query = f"info_hash={quote(info_hash(peer), safe='')}&peer_id={'-' * 20}&port=6881&left={1000 if peer % 4 == 0 else 0}"
    sock.send(f"GET /announce?{query}&compact=1 HTTP/1.1\r\nHost: tracker\r\n{headers}\r\n".encode())
    yield selectors.EVENT_READ
    return b"5:peers" in sock.recv(8192)


class Clients:
    def __init__(self):
        self.selector = selectors.DefaultSelector()
        self.deadlines = deque()
        self.started = self.served = self.waiting = 0

    def start(self, sock, client, stays=False):
        self.started += 1
        self.waiting += 1
        self.selector.register(sock, next(client), (client, stays))
        self.deadlines.append((time.monotonic() + TIMEOUT, sock))

    def close(self, sock):
        self.selector.unregister(sock)
        sock.close()

    def poll(self):
        for key, _ in self.selector.select(0.002):
            if key.data is None:
                # The tracker has closed a connection that was left open.
                self.close(key.fileobj)
                continue
            client, stays = key.data
            try:
                self.selector.modify(key.fileobj, next(client), key.data)
            except (StopIteration, OSError) as end:
                self.waiting -= 1
                self.served += getattr(end, "value", False)
                if stays:
                    self.selector.modify(key.fileobj, selectors.EVENT_READ)
                else:
                    self.close(key.fileobj)
        while self.deadlines and (self.deadlines[0][1].fileno() < 0 or self.deadlines[0][0] < time.monotonic()):
            _, sock = self.deadlines.popleft()
            if sock.fileno() >= 0 and self.selector.get_key(sock).data is not None:
                self.waiting -= 1
                self.close(sock)


clients = Clients()
began = time.monotonic()
if args.fill:
    for host in range(hosts):
        sock = open_socket(host, socket.SOCK_DGRAM)
        clients.start(sock, udp_client(sock, range(host, args.peers, hosts)))
        while clients.waiting > 8 or time.monotonic() < began + host * TORRENTS_PER_HOST / FILL_RATE:
            clients.poll()
else:
    for number in range(args.rate * args.seconds):
        while time.monotonic() < began + number / args.rate:
            clients.poll()
        peer = number % args.peers
        if number % 3:
            sock = open_socket(peer, socket.SOCK_DGRAM)
            clients.start(sock, udp_client(sock, [peer]))
        else:
            stays = number % 2 == 0
            sock = open_socket(peer, socket.SOCK_STREAM)
            clients.start(sock, http_client(sock, peer, "" if stays else "Connection: close\r\n"), stays)
        if number % 16 == 0:
            clients.poll()
while clients.waiting:
    clients.poll()
print(f"{clients.started - clients.served} of {clients.started}")
