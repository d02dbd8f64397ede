//! Draws positions at random and without repetition, at a cost that depends only on how many are drawn.

use std::hint::select_unpredictable;

use crate::partition::{GOLDEN, mix};

/// The most positions that one shuffle yields, which bounds the work of an announce. It is four times what one prefix
/// can have in a swarm by default.
pub(crate) const MAX_DRAWN: usize = 8192;

/// A Fisher–Yates shuffle that advances on demand.
#[derive(Debug, Default)]
pub(super) struct Shuffle {
    /// The first `drawn` slots have been drawn. Any other holds its own index, unless it was swapped with one of those.
    slots: Vec<u16>,
    drawn: usize,
    /// The number of positions.
    len: usize,
    /// If there are more positions than slots, slot `n` stands for position `offset + n * stride`, wrapping around.
    offset: usize,
    stride: usize,
    /// The state of a SplitMix64 generator.
    random: u64,
}

impl Shuffle {
    /// Starts to shuffle the positions `0..len`. The order depends only on `len` and `seed`.
    pub(super) fn start(&mut self, len: usize, seed: u64) {
        for at in 0..self.drawn {
            let origin = usize::from(std::mem::replace(&mut self.slots[at], at as u16));
            // Also resets an origin that was not drawn, without a branch that would be mispredicted.
            let swapped = select_unpredictable(origin >= self.drawn, origin, at);
            self.slots[swapped] = swapped as u16;
        }
        self.slots.extend(self.slots.len() as u16..len.min(MAX_DRAWN) as u16);
        self.drawn = 0;
        self.len = len;
        self.random = seed;
        if len > MAX_DRAWN {
            self.offset = below(len, &mut self.random);
            self.stride = 0;
            // With a common divisor, positions would repeat.
            while gcd(self.stride, len) != 1 {
                self.stride = below(len, &mut self.random);
            }
        }
    }

    /// Returns the next `count` positions, or fewer at the end. They come as a batch, so that the cache misses of their
    /// records overlap, and a long search gets larger batches.
    #[inline]
    pub(super) fn draw(&mut self, count: usize) -> impl ExactSizeIterator<Item = usize> + Clone {
        let Self { drawn, len, offset, stride, .. } = *self;
        let slots = &mut self.slots[..len.min(MAX_DRAWN)];
        self.drawn = slots.len().min(drawn + count.max(drawn / 4));
        for at in drawn..self.drawn {
            slots.swap(at, at + below(slots.len() - at, &mut self.random));
        }
        let position = move |slot: usize| if len > MAX_DRAWN { (offset + slot * stride) % len } else { slot };
        slots[drawn..self.drawn].iter().map(move |slot| position(usize::from(*slot)))
    }

    /// Whether it has ended before the last position.
    pub(super) fn has_given_up(&self) -> bool {
        self.drawn == MAX_DRAWN && self.len > MAX_DRAWN
    }
}

/// Advances a SplitMix64 generator, and returns a number below `limit`.
#[inline]
fn below(limit: usize, random: &mut u64) -> usize {
    *random = random.wrapping_add(GOLDEN);
    (((mix(*random) >> 32) * limit as u64) >> 32) as usize
}

fn gcd(one: usize, other: usize) -> usize {
    if other == 0 { one } else { gcd(other, one % other) }
}
