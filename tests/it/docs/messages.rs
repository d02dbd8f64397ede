//! Checks every message that a client can get against the words that tools act on, in `tests/testkit/cleaners.md`.

use tidings_protocol::TrackerMessage;
use tidings_testkit::cleaners::{self, Meaning};

use super::{read, root};

#[test]
fn only_a_removed_torrent_looks_like_one() {
    for message in TrackerMessage::ALL.iter().filter(|message| **message != TrackerMessage::DeletedTorrent) {
        let words = cleaners::words_in(message.text());
        assert!(words.is_empty(), "tools act on {words:?} in `{message}`");
    }
}

#[test]
fn every_tool_recognises_a_removed_torrent() {
    let text = TrackerMessage::DeletedTorrent.text();
    for rule in cleaners::rules() {
        let words = rule.words_in(text);
        if rule.meaning == Meaning::RemovedTorrent {
            // Some tools match only whole words.
            assert!(words.iter().any(|word| format!(" {text} ").contains(&format!(" {word} "))), "{rule:?}");
        } else {
            assert!(words.is_empty(), "{rule:?}");
        }
    }
}

#[test]
fn table_catches_dangerous_messages() {
    for message in [
        "unknown passkey: try again later",
        "uploaded is missing or malformed",
        "the deadline has passed",
        "404 Not Found",
        "429 (unknown HTTP error)",
        "Bad Request",
    ] {
        assert!(!cleaners::words_in(message).is_empty(), "{message}");
    }
}

#[test]
fn every_message_fits_a_udp_reply() {
    for message in TrackerMessage::ALL {
        assert!(message.text().is_ascii() && message.text().len() <= 90, "{message}");
    }
}

#[test]
fn guide_lists_the_messages_of_private_mode() {
    let guide = read(&root().join("docs/guide/private.md"));
    let from_first = TrackerMessage::ALL.iter().skip_while(|message| **message != TrackerMessage::NoCredential);
    for message in from_first.take_while(|message| **message != TrackerMessage::Overloaded) {
        assert!(guide.contains(&format!("`{message}`")), "{message}");
    }
}
