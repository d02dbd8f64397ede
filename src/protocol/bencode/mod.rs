//! Bencode (BEP 3): writers for HTTP tracker responses, and a strict parser.
//!
//! ```
//! use tidings_protocol::{Counts, InfoHash, bencode};
//! use torrust_bencode::BRefAccess;
//!
//! let mut body = Vec::new();
//! bencode::write_scrape(&mut body, &mut vec![(InfoHash([7; 20]), Counts { seeders: 3, ..Counts::default() })]);
//!
//! let reply = bencode::parse(&body)?;
//! let swarm = bencode::get(&reply, "files").and_then(|files| bencode::get(files, [7; 20]));
//! assert_eq!(swarm.and_then(|swarm| bencode::get(swarm, "complete")?.int()), Some(3));
//! # Ok::<(), bencode::Error>(())
//! ```

mod reader;
mod reply;

pub use reader::{Error, get, parse};
pub use reply::{
    AnnounceReply, write_announce, write_failure, write_scrape, write_scrape_begin, write_scrape_end,
    write_scrape_entry,
};

fn write_int(out: &mut Vec<u8>, value: u32) {
    out.push(b'i');
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
    out.push(b'e');
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(itoa::Buffer::new().format(bytes.len()).as_bytes());
    out.push(b':');
    out.extend_from_slice(bytes);
}
