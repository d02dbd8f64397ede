"""Prints what qbit_manage's matcher makes of each message in the given Rust files."""

import re
import sys

from modules.util import TorrentMessages, list_in_text

messages = set()
for path in sys.argv[1:]:
    with open(path, encoding="utf-8") as source:
        code = source.read().split("#[cfg(test)]")[0]
    messages.update(re.findall(r'(?:#\[error\(\s*|=> (?:\{\s*)?)"([^"]* [^"]*)"', code))

for message in sorted(messages):
    text = message.upper()
    is_match = list_in_text(text, TorrentMessages.UNREGISTERED_MSGS)
    is_ignored = list_in_text(text, TorrentMessages.IGNORE_MSGS)
    print("deletes" if is_match and not is_ignored else "keeps", message)
