#!/usr/bin/env bash
# Transmission 3.00 (Debian 12) does not fall back to TCP for a peer that lacks uTP, such as aria2.
#
# Behaviour: with uTP on, which is the default, it tries a peer from a tracker over uTP. If that gets no answer, no TCP
# connection follows for minutes, although the peer is the only one. The download looks like a fault of the tracker.
#
# Output seen:
#   uTP off: TCP connection within 150 s: yes
#   uTP on: TCP connection within 150 s: no
#
# Needs Debian 12, Python, libcurl4, libssl3 and unprivileged user namespaces or root.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download transmission-daemon=3.00-2.1+deb12u1 libevent-2.1-7 libminiupnpc17 libnatpmp1 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH PATH=$PATH:/usr/sbin

# The tracker is a static file that names one peer, which listens only on TCP.
cat >run.py <<'PYTHON'
import http.server, pathlib, select, socket, subprocess, threading
url, announced = b"http://198.51.100.1:8000/announce", threading.Event()
pathlib.Path("announce").write_bytes(b"d8:intervali1800e5:peers6:\xc6\x33\x64\x02\x1a\xe1e")
torrent = b"d8:announce%d:%s4:infod6:lengthi1e4:name1:a12:piece lengthi32768e6:pieces20:%see" % (len(url), url, b"a" * 20)

class Handler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        if self.path.startswith("/announce"):
            announced.set()

threading.Thread(target=http.server.HTTPServer(("198.51.100.1", 8000), Handler).serve_forever, daemon=True).start()
for utp, flag in [("off", "--no-utp"), ("on", "--utp")]:
    pathlib.Path(utp, "watched").mkdir(parents=True)
    pathlib.Path(utp, "watched/a.torrent").write_bytes(torrent)
    announced.clear()
    client = subprocess.Popen(
        ["usr/bin/transmission-daemon", "--foreground", "--config-dir", utp, "--watch-dir", f"{utp}/watched",
         "--download-dir", utp, "--no-dht", "--no-portmap", flag], stderr=subprocess.DEVNULL, env={
            "LD_LIBRARY_PATH": ":".join(map(str, pathlib.Path("usr/lib").glob("*-linux-gnu")))})
    with socket.create_server(("198.51.100.2", 6881)) as peer:
        try:
            assert announced.wait(60)
            connected = select.select([peer], [], [], 150)[0]
        finally:
            client.kill()
            client.wait()
    print(f"uTP {utp}: TCP connection within 150 s: {'yes' if connected else 'no'}")
PYTHON

seen=$(unshare --map-root-user --net sh -c \
    'ip link set lo up && ip address add 198.51.100.1/24 dev lo && python3 run.py')
echo "$seen"
[[ $seen == $'uTP off: TCP connection within 150 s: yes\nuTP on: TCP connection within 150 s: no' ]]
