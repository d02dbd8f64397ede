#!/usr/bin/env bash
# rtorrent 0.9.8 (Debian 12, rtorrent 0.9.8-1, libtorrent21 0.13.8-2+b1) misreads UDP announce replies over IPv6.
#
# Behaviour: it announces to a UDP tracker over IPv6, where BEP 15 gives each peer 18 bytes, but reads 6 bytes per peer
# as over IPv4. One IPv6 peer becomes three IPv4 peers that do not exist, and the real one is never contacted.
#
# Output seen:
#   one peer over IPv4: received 1 peers
#   one peer over IPv6: received 3 peers
#
# Needs Debian 12, Python, libcurl4, libncursesw6 and unprivileged user namespaces or root.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download rtorrent=0.9.8-1 libtorrent21=0.13.8-2+b1 libxmlrpc-core-c3 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH PATH=$PATH:/usr/sbin

cat >tracker.py <<'PYTHON'
import socket, struct, sys
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
server = socket.socket(family, socket.SOCK_DGRAM)
server.bind(("", 6969))
while True:
    request, client = server.recvfrom(2048)
    peer = socket.inet_pton(family, sys.argv[1]) + struct.pack("!H", 6881)
    body = bytes(8) if request[11] == 0 else struct.pack("!III", 1800, 1, 1) + peer
    server.sendto(request[8:16] + body, client)
PYTHON

# Announces to a tracker at $1 that returns the peer $2, and prints what rtorrent made of the reply.
announce() {
    mkdir "$1" && cd "$1"
    ip link set lo up && ip addr add "$1" dev lo
    echo "$1 tracker.test" >hosts && mount --bind hosts /etc/hosts
    printf 'd8:announce23:udp://tracker.test:69694:infod6:lengthi1e4:name1:a12:piece lengthi16384e6:pieces20:%020dee' \
        0 >a.torrent
    printf '%s\n' "system.daemon.set = true" "trackers.use_udp.set = yes" "log.open_file = log, $PWD/log" \
        "log.add_output = tracker_info, log" 'schedule2 = load, 1, 0, "load.start=a.torrent"' >rc
    timeout 4 python3 ../tracker.py "$2" &
    timeout 4 ../usr/bin/rtorrent -n -o import=rc >/dev/null
    wait
    grep -aom1 'received [0-9]* peers' log
}
export -f announce

ipv4=$(unshare --map-root-user --net --mount bash -c 'announce 192.0.2.1 192.0.2.2')
ipv6=$(unshare --map-root-user --net --mount bash -c 'announce 2001:db8::1 2001:db8::2')
echo "one peer over IPv4: $ipv4"
echo "one peer over IPv6: $ipv6"
[[ $ipv4 == "received 1 peers" && $ipv6 == "received 3 peers" ]]
