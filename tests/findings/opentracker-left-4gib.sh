#!/usr/bin/env bash
# opentracker 0.0~git20210823.110868e (Debian 12) takes a leecher for a seeder if its `left` is a multiple of 4 GiB.
#
# Behaviour: over HTTP, only the low 32 bits of `left` decide whether a peer has the whole torrent. Everybody who starts
# to download an image of exactly 4 or 8 GiB is therefore counted in `complete`.
#
# Output seen:
#   left=4294967295: complete 0, incomplete 1
#   left=4294967296: complete 1, incomplete 0
#   left=4294967297: complete 0, incomplete 1
#   left=8589934592: complete 1, incomplete 0
#
# Needs Debian 12 and curl.
set -euo pipefail
expected=$(sed -n 's/^#   //p' "$0")
dir=$(mktemp -d)
trap 'kill "${tracker:-}" 2>/dev/null; rm -rf "$dir"' EXIT
chmod 755 "$dir"
cd "$dir"
apt-get -qq download 'opentracker=0.0~git20210823.110868e-3' libowfat0 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" .; done

# Debian's build serves only listed torrents.
sizes=(4294967295 4294967296 4294967297 8589934592)
for left in "${sizes[@]}"; do printf '%020d' "$left" | od -An -v -w20 -tx1 | tr -d ' '; done >whitelist
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib "$dir"/usr/lib/*-linux-gnu | tr ' ' :) \
    usr/bin/opentracker -i 127.0.0.1 -p 26969 -P 26969 -u nobody -d "$dir" -w whitelist 2>/dev/null &
tracker=$!
sleep 1

seen=$(for left in "${sizes[@]}"; do
    url="http://127.0.0.1:26969/announce?info_hash=$(printf '%020d' "$left")&peer_id=-XX0001-000000000001&port=6881"
    curl -s --noproxy '*' "$url&uploaded=0&downloaded=0&left=$left&event=started&numwant=0" |
        sed -E "s/.*8:completei([0-9]+)e.*10:incompletei([0-9]+)e.*/left=$left: complete \1, incomplete \2\n/"
done)
echo "$seen"
[[ $seen == "$expected" ]]
