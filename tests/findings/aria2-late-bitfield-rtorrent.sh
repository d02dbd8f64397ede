#!/usr/bin/env bash
# aria2 1.36.0 (Debian 12) cannot keep a connection to a seeding rtorrent 0.9.8 (libtorrent21 0.13.8-2+b1).
#
# Behaviour: aria2 announces several new pieces with one `bitfield` message instead of a `have` for each. BEP 3 allows
# `bitfield` only as the first message, and rtorrent closes the connection. aria2 gets a few pieces per connection, and
# reconnects after its next announce, so a download of 1 MiB looks like a fault of the tracker.
#
# Output seen:
#   bitfield after a piece: yes, connection lost: yes, complete after 10 s: no
#
# Needs Debian 12, Python, libcurl4, libncursesw6 and unprivileged user namespaces or root.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download rtorrent=0.9.8-1 libtorrent21=0.13.8-2+b1 libxmlrpc-core-c3 aria2=1.36.0-1 libaria2-0=1.36.0-1 \
    libc-ares2 libssh2-1 libsqlite3-0 libxml2 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH PATH=$PATH:/usr/sbin

cat >rtorrent.rc <<RC
system.daemon.set = true
directory.default.set = $dir
network.port_range.set = 6881-6881
dht.mode.set = disable
schedule2 = load, 0, 0, "load.start=$dir/a.torrent"
RC

# The tracker is a static file that names rtorrent.
cat >run.py <<'PYTHON'
import hashlib, http.server, os, pathlib, subprocess, threading
content, url, seeding = os.urandom(1 << 20), b"http://127.0.0.1:8000/announce", threading.Event()
pieces = b"".join(hashlib.sha1(content[at:at + 32768]).digest() for at in range(0, len(content), 32768))
pathlib.Path("a").write_bytes(content)
pathlib.Path("announce").write_bytes(b"d8:intervali1800e5:peers6:\x7f\0\0\1\x1a\xe1e")
pathlib.Path("a.torrent").write_bytes(
    b"d8:announce%d:%s4:infod6:lengthi%de4:name1:a12:piece lengthi32768e6:pieces%d:%see"
    % (len(url), url, len(content), len(pieces), pieces))

class Handler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        seeding.set()

threading.Thread(target=http.server.HTTPServer(("127.0.0.1", 8000), Handler).serve_forever, daemon=True).start()
seeder = subprocess.Popen(["usr/bin/rtorrent", "-n", "-o", "import=rtorrent.rc"])
try:
    assert seeding.wait(30)
    leecher = subprocess.run(
        ["usr/bin/aria2c", "--no-conf", "--quiet", "--enable-dht=false", "--no-proxy=127.0.0.1", "--dir=out",
         "--listen-port=6882", "--seed-time=0", "--stop=10", "--log=aria2.log", "a.torrent"], timeout=60)
finally:
    seeder.kill()
after_piece = pathlib.Path("aria2.log").read_text(errors="replace").partition(":6881 piece index")[2]
_, bitfield, rest = after_piece.partition("To: 127.0.0.1:6881 bitfield")
is_lost = any(text in rest for text in ["reset by peer", "Got EOF", "Broken pipe"])
answers = ("yes" if it else "no" for it in [bitfield, is_lost, leecher.returncode == 0])
print("bitfield after a piece: {}, connection lost: {}, complete after 10 s: {}".format(*answers))
PYTHON

seen=$(unshare --map-root-user --net sh -c 'ip link set lo up && python3 run.py')
echo "$seen"
[[ $seen == "bitfield after a piece: yes, connection lost: yes, complete after 10 s: no" ]]
