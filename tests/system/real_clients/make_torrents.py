#!/usr/bin/python3
"""Writes files with v1, v2 and hybrid torrents from two makers: make_torrents.py FILES TORRENTS URL..."""

import os
import subprocess
import sys
from pathlib import Path

import libtorrent as lt

files, torrents, *urls = sys.argv[1:]
for version, flags in enumerate([lt.create_torrent.v1_only, lt.create_torrent.v2_only, 0], start=1):
    file = Path(files, f"libtorrent-{version}")
    file.write_bytes(os.urandom(1 << 18))
    storage = lt.file_storage()
    lt.add_files(storage, str(file))
    torrent = lt.create_torrent(storage, flags=flags)
    for tier, url in enumerate(urls):
        torrent.add_tracker(url, tier)
    lt.set_piece_hashes(torrent, files)
    Path(torrents, f"{file.name}.torrent").write_bytes(lt.bencode(torrent.generate()))

    file = Path(files, f"torrentfile-{version}")
    file.write_bytes(os.urandom(1 << 18))
    options = ["--meta-version", str(version), "--out", f"{torrents}/{file.name}.torrent", "--announce", *urls]
    subprocess.run(["torrentfile", "create", file, *options], check=True)

# libtorrent cannot seed it with this key; see tests/findings/torrentfile-v2-length.sh.
v2 = Path(torrents, "torrentfile-2.torrent")
v2.write_bytes(v2.read_bytes().replace(b"6:lengthi262144e12:meta version", b"12:meta version"))
