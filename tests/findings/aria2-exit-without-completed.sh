#!/usr/bin/env bash
# aria2 1.36.0 (Debian 12, aria2 1.36.0-1) does not send `completed` if it exits when the download finishes.
#
# Behaviour: with --seed-time=0, the only announce after `started` is `stopped` with left=0. BEP 3 has a client send
# `completed` when a download finishes, so a tracker that counts only that event misses these downloads. It does
# send `completed` after a download from a web seed.
#
# Output seen:
#   --seed-time=0: started left=1, stopped left=0
#   --seed-time=0.05: started left=1, completed left=0, stopped left=0
#
# Needs Debian 12 and Python.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download aria2=1.36.0-1 libaria2-0=1.36.0-1 libc-ares2 libssh2-1 libsqlite3-0 libxml2 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH

# The tracker returns a second aria2, which seeds a torrent of one byte, and records the leecher's announces.
cat >run.py <<'PYTHON'
import hashlib, http.server, subprocess, sys, tempfile, threading, urllib.parse
events, seeder_ports, seeding = [], [], threading.Event()

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        query = dict(urllib.parse.parse_qsl(self.path.partition("?")[2]))
        port = int(query["port"])
        if not seeder_ports:
            seeder_ports.append(port)
            seeding.set()
        elif port != seeder_ports[0]:
            events.append(f"{query.get('event')} left={query['left']}")
        body = b"d8:intervali1800e5:peers6:\x7f\0\0\1%se" % seeder_ports[0].to_bytes(2, "big")
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
url = b"http://127.0.0.1:%d/announce" % server.server_port
with open("a.torrent", "wb") as file:
    file.write(b"d8:announce%d:%s4:infod6:lengthi1e4:name1:a12:piece lengthi16384e6:pieces20:%see"
               % (len(url), url, hashlib.sha1(b"x").digest()))
aria2 = ["usr/bin/aria2c", "--no-conf", "--quiet", "--enable-dht=false", "--no-proxy=127.0.0.1", "a.torrent"]
seeder = subprocess.Popen(aria2 + ["--check-integrity", "--seed-ratio=0"])
try:
    assert seeding.wait(30)
    subprocess.run(aria2 + ["--dir", tempfile.mkdtemp(dir="."), sys.argv[1]], check=True, timeout=60)
finally:
    seeder.kill()
print(", ".join(events))
PYTHON

printf x >a
exits=$(python3 run.py --seed-time=0)
seeds=$(python3 run.py --seed-time=0.05)
echo "--seed-time=0: $exits"
echo "--seed-time=0.05: $seeds"
[[ $exits == "started left=1, stopped left=0" && $seeds == "started left=1, completed left=0, stopped left=0" ]]
