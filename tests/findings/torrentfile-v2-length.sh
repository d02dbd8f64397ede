#!/usr/bin/env bash
# libtorrent 2.0.11 cannot seed a single-file v2 torrent that torrentfile 0.9.2 has made.
#
# Behaviour: torrentfile writes the v1 key `length` beside the v2 `file tree`. libtorrent loads the torrent without an
# error, but finds none of its pieces in the original file. Without that key, it finds all.
#
# Output seen:
#   as made: 0 % verified
#   without length: 100 % verified
#
# Needs Python 3 with pip.
set -euo pipefail
expected=$(sed -n 's/^#   //p' "$0")
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m pip install --quiet --disable-pip-version-check --target lib torrentfile==0.9.2 libtorrent==2.0.11 2>/dev/null
export PYTHONPATH=lib
head -c 300000 /dev/urandom >image
python3 -m torrentfile create image --meta-version 2 --out image.torrent >/dev/null
seen=$(
    python3 - <<'END'
import time
import libtorrent as lt

off = {f"enable_{service}": False for service in ["dht", "lsd", "natpmp", "upnp"]}
session = lt.session({"listen_interfaces": "127.0.0.1:0", **off})
torrent = lt.bdecode(open("image.torrent", "rb").read())
for case in ["as made", "without length"]:
    handle = session.add_torrent({"ti": lt.torrent_info(torrent), "save_path": "."})
    time.sleep(4)
    print(f"{case}: {handle.status().progress * 100:.0f} % verified")
    torrent[b"info"].pop(b"length", None)
END
)
echo "$seen"
[[ $seen == "$expected" ]]
