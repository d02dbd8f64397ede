//! Follows the frames of a WebSocket, because tungstenite allocates a whole frame as soon as it has its header.

use std::io::Cursor;

use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;

/// The size of the longest header (RFC 6455 §5.2).
const MAX_HEADER_BYTES: usize = 14;

/// A position in a stream of frames.
#[derive(Default)]
pub(super) struct Frames {
    header: [u8; MAX_HEADER_BYTES],
    header_len: usize,
    missing: usize,
}

impl Frames {
    /// Advances by `bytes`, and returns how many bytes of the last frame's payload have yet to arrive.
    pub(super) fn advance(&mut self, mut bytes: &[u8]) -> usize {
        loop {
            let payload = self.missing.min(bytes.len());
            self.missing -= payload;
            bytes = &bytes[payload..];
            if bytes.is_empty() {
                return self.missing;
            }
            let known = self.header_len;
            let added = bytes.len().min(MAX_HEADER_BYTES - known);
            self.header[known..][..added].copy_from_slice(&bytes[..added]);
            let mut cursor = Cursor::new(&self.header[..known + added]);
            match FrameHeader::parse(&mut cursor) {
                Ok(Some((_, length))) => {
                    bytes = &bytes[cursor.position() as usize - known..];
                    self.header_len = 0;
                    self.missing = length.try_into().unwrap_or(usize::MAX);
                }
                Ok(None) => {
                    self.header_len = known + added;
                    return 0;
                }
                // tungstenite fails too, and closes the socket.
                Err(_) => return 0,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_unfinished_frame_at_any_chunk_size() {
        let mask = [0; 4].as_slice();
        let ping = [&[0x89, 0x80], mask].concat();
        let text = [&[0x81, 0xfe, 1, 0], mask, &[b'a'; 256]].concat();
        let stream = [&ping[..], &text, &ping, &text[..108]].concat();
        for size in 1..=stream.len() {
            let mut frames = Frames::default();
            let missing: Vec<_> = stream.chunks(size).map(|chunk| frames.advance(chunk)).collect();
            assert_eq!(missing.last(), Some(&156), "in chunks of {size}");
        }
    }
}
