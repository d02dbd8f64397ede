#!/usr/bin/env bash
# BIRD 2.0.12 (Debian 12, bird2 2.0.12-7): a BGP session with `bfd on` can fail a second time after a brief pause.
#
# Behaviour: two BIRDs peer with BFD and short reconnect timers. One is paused for longer than the BFD timeout. When it
# resumes, it first completes a BFD handshake with its neighbour, then reads the BGP Cease and replaces that BFD session
# with one that has a new discriminator. The neighbour rejects the new packets ("mismatched remote id") while BGP comes
# up again. Three seconds later its BFD session expires and takes the healthy BGP session down.
# A static `neighbor` in `protocol bfd` keeps the discriminator and avoids this; cluster-configs/bird.conf has one.
#
# Output seen (the first count depends on a race):
#   BFD sessions requested by BGP: 15 of 16 pairs failed twice
#   static BFD neighbours: 0 of 16 pairs failed twice
#
# Needs Debian 12, BIRD's libraries and unprivileged user namespaces or root.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download bird2=2.0.12-7 2>/dev/null
dpkg-deb --extract bird2_*.deb .
export BIRD=$dir/usr/sbin/bird PATH=$PATH:/usr/sbin

# Runs one pair in private namespaces, and prints how often the router lost the session.
pair() {
    cd "$(mktemp -d -p .)"
    mount -t tmpfs tmpfs /run
    ip netns add site
    ip link add router type veth peer name site netns site
    ip addr add 192.0.2.1/24 dev router && ip link set router up
    ip -n site addr add 192.0.2.2/24 dev site && ip -n site link set site up
    config() {
        echo "router id 192.0.2.$1; log stderr all; protocol device {}
            protocol bfd { interface \"*\" { interval 100 ms; multiplier 3; }; $3 }
            protocol bgp { local 192.0.2.$1 as 6450$1; neighbor 192.0.2.$2 as 6450$2; bfd on; debug { events };
                connect delay time 1; connect retry time 3; error wait time 1, 5; ipv4 { import all; export none; }; }"
    }
    config 1 2 "" >router.conf
    config 2 1 "$1" >site.conf
    "$BIRD" -f -c router.conf -s router.ctl 2>router.log &
    router=$!
    ip netns exec site "$BIRD" -f -c site.conf -s site.ctl 2>site.log &
    site=$!
    sleep 6
    kill -STOP $site && sleep 1.5 && kill -CONT $site
    sleep 6
    grep -c 'BFD session down' router.log
    kill $router $site
}
export -f pair

failed_twice() {
    for _ in {1..16}; do
        unshare --map-root-user --net --mount bash -c 'pair "$1"' - "$1" &
        sleep 0.2
    done | grep -c '^2$' || true
}

dynamic=$(failed_twice "")
static=$(failed_twice "neighbor 192.0.2.1 local 192.0.2.2;")
echo "BFD sessions requested by BGP: $dynamic of 16 pairs failed twice"
echo "static BFD neighbours: $static of 16 pairs failed twice"
((dynamic > 0 && static == 0))
