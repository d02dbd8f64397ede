//! Splits gossip messages into datagrams that need no IP fragmentation, which many networks drop (RFC 8900).
//!
//! ```text
//! marker 1 B | message id 8 B | index 1 B | count 1 B | data
//! ```
//!
//! A message that fits one datagram is sent as it is; it never starts with the marker. Fragments are sealed
//! individually, so only authentic ones are buffered. Nothing is retransmitted: the next round repeats a lost message.

use std::collections::VecDeque;

use crate::gossip_transport::seal::{MAX_DATAGRAM, MAX_PAYLOAD, OpenError};

/// Maximum UDP payload sent, in bytes. As in QUIC (RFC 9000, section 14), it fits the minimum MTU of IPv6.
const MAX_SENT_DATAGRAM: usize = 1200;
/// Maximum number of incomplete messages. A further one evicts the oldest.
const MAX_INCOMPLETE: usize = 64;

const MARKER: u8 = 0xf0;
const HEADER_LEN: usize = 11;
const SEAL_OVERHEAD: usize = MAX_DATAGRAM - MAX_PAYLOAD;
const MAX_DATA: usize = MAX_SENT_DATAGRAM - SEAL_OVERHEAD - HEADER_LEN;
const MAX_FRAGMENTS: usize = MAX_DATAGRAM.div_ceil(MAX_DATA);

/// Returns the payloads for a message of up to [`MAX_DATAGRAM`] bytes. `id` must be unique among all senders.
pub(super) fn split(message: &[u8], id: [u8; 8]) -> Vec<Vec<u8>> {
    if message.len() <= HEADER_LEN + MAX_DATA {
        return vec![message.to_vec()];
    }
    let chunks = message.chunks(MAX_DATA);
    let count = chunks.len() as u8;
    chunks.zip(0..count).map(|(data, index)| [&[MARKER][..], &id, &[index, count], data].concat()).collect()
}

/// Reassembles messages from fragments that arrive in any order.
#[derive(Default)]
pub(super) struct Reassembler {
    /// Oldest first.
    incomplete: VecDeque<Incomplete>,
}

struct Incomplete {
    id: [u8; 8],
    /// Data by index; empty until it arrives.
    fragments: Vec<Vec<u8>>,
}

impl Reassembler {
    /// Adds a payload, and returns the message that it completes.
    ///
    /// # Errors
    /// Fails if the fragment is malformed or its message exceeds [`MAX_DATAGRAM`] bytes.
    pub(super) fn push(&mut self, payload: Vec<u8>) -> Result<Option<Vec<u8>>, OpenError> {
        if payload.first() != Some(&MARKER) {
            return Ok(Some(payload));
        }
        let (&[_, id @ .., index, count], data) =
            payload.split_first_chunk::<HEADER_LEN>().ok_or(OpenError::Malformed)?;
        let index = usize::from(index);
        let count = usize::from(count);
        if index >= count || count > MAX_FRAGMENTS || !(1..=MAX_DATA).contains(&data.len()) {
            return Err(OpenError::Malformed);
        }

        let known = self.incomplete.iter().position(|message| message.id == id && message.fragments.len() == count);
        let known = known.and_then(|at| self.incomplete.remove(at));
        let mut fragments = known.map_or_else(|| vec![Vec::new(); count], |known| known.fragments);
        fragments[index] = data.to_vec();
        if fragments.iter().any(Vec::is_empty) {
            if self.incomplete.len() == MAX_INCOMPLETE {
                self.incomplete.pop_front();
            }
            self.incomplete.push_back(Incomplete { id, fragments });
            return Ok(None);
        }
        let message = fragments.concat();
        if message.len() > MAX_DATAGRAM { Err(OpenError::Malformed) } else { Ok(Some(message)) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;
    use tidings_common::frozen::Format;

    use super::*;
    use crate::gossip_transport::seal::VERSION;

    #[test]
    fn frozen_fragments() {
        let format = Format::new("gossip", VERSION);
        let message = b"gossip ".repeat(200);
        let fragments = split(&message, [1, 2, 3, 4, 5, 6, 7, 8]);
        format.assert_unchanged("fragments.bin", fragments.concat());
        for sample in format.samples("fragments.bin") {
            let (first, second) = sample.bytes.split_at(fragments[0].len());
            let mut reassembler = Reassembler::default();
            assert_eq!(reassembler.push(first.to_vec()), Ok(None));
            assert_eq!(reassembler.push(second.to_vec()), Ok(Some(message.clone())));
        }
    }

    fn message(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn reassembles_interleaved_messages() {
        let whole = HEADER_LEN + MAX_DATA;
        let messages = [1, whole, whole + 1, 2 * MAX_DATA, 2 * MAX_DATA + 1, MAX_DATAGRAM].map(message);
        let mut payloads: Vec<_> = messages.iter().zip(0..).flat_map(|(it, id)| split(it, [id; 8])).collect();
        assert_eq!(payloads.iter().map(|payload| payload.len() + SEAL_OVERHEAD).max(), Some(1200));
        payloads.shuffle(&mut StdRng::seed_from_u64(1));
        let mut reassembler = Reassembler::default();
        let mut received: Vec<_> = payloads.into_iter().filter_map(|it| reassembler.push(it).unwrap()).collect();
        received.sort();
        assert_eq!(received, messages);
        assert!(reassembler.incomplete.is_empty());
    }

    #[test]
    fn lost_fragments_do_not_block_later_messages() {
        let mut reassembler = Reassembler::default();
        let message = message(2000);
        for id in 0..=200 {
            assert_eq!(reassembler.push(split(&message, [id; 8]).remove(0)), Ok(None));
        }
        assert_eq!(reassembler.incomplete.len(), MAX_INCOMPLETE);
        assert_eq!(reassembler.push(split(&message, [200; 8]).remove(1)), Ok(Some(message)));
    }

    #[test]
    fn rejects_oversized_message() {
        let mut reassembler = Reassembler::default();
        let mut results = split(&message(MAX_DATAGRAM + 1), [0; 8]).into_iter().map(|it| reassembler.push(it));
        assert_eq!(results.find(|result| *result != Ok(None)), Some(Err(OpenError::Malformed)));
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn push_never_panics(tails in prop::collection::vec(prop::collection::vec(0u8..4, 0..6), 0..50)) {
            let mut reassembler = Reassembler::default();
            for tail in tails {
                let _ = reassembler.push([&[MARKER; 8][..], &tail].concat());
            }
        }
    }
}
