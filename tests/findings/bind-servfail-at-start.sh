#!/usr/bin/env bash
# BIND 9.18 (Debian 12, bind9 9.18.49): a starting primary server answers SERVFAIL for its own zone.
#
# Behaviour: named opens its port before it has loaded its zones. A query that arrives in between is answered with
# SERVFAIL and without the AA bit, instead of being queued or dropped. A monitor that polls a restarting server can
# therefore see an error although the zone was never wrong.
#
# Output seen (the count depends on a race):
#   SERVFAIL before the first answer: 28 of 40 starts
#
# Needs Debian 12, BIND's dependencies and Python 3.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download {bind9,bind9-libs}=1:9.18.49-1~deb12u3 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH

cat >zone <<'ZONE'
$TTL 30
@ SOA ns ops 1 60 30 3600 30
@ NS ns
ns A 192.0.2.1
ZONE
cat >named.conf <<CONF
options {
    directory "$dir"; pid-file none; session-keyfile none; recursion no; dnssec-validation no;
    listen-on port 15353 { 127.0.0.1; }; listen-on-v6 { none; };
};
controls { };
zone "example.test" { type primary; file "zone"; };
CONF

python3 - <<'PYTHON'
import socket, subprocess, time

QUERY = b"\0\1\0\0\0\1\0\0\0\0\0\0\2ns\7example\4test\0\0\1\0\1"
STARTS = 40
SERVFAIL = 2
AUTHORITATIVE = 4

def fails_before_it_answers():
    has_failed = False
    deadline = time.monotonic() + 10
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.connect(("127.0.0.1", 15353))
        client.settimeout(1)
        while time.monotonic() < deadline:
            try:
                client.send(QUERY)
                response = client.recv(512)
            except OSError:
                time.sleep(0.0001)
                continue
            if response[2] & AUTHORITATIVE:
                return has_failed
            has_failed |= response[3] & 15 == SERVFAIL
    raise SystemExit("the zone was not loaded")

failures = 0
for _ in range(STARTS):
    with subprocess.Popen(["usr/sbin/named", "-g", "-c", "named.conf"], stderr=subprocess.DEVNULL) as named:
        try:
            failures += fails_before_it_answers()
        finally:
            named.terminate()
print(f"SERVFAIL before the first answer: {failures} of {STARTS} starts")
assert failures > 0
PYTHON
