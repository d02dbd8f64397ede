//! Delta coding for records of numbers.
//!
//! A record is written relative to a *base* that the reader knows too: a bit mask of the fields that differ, and then
//! their differences in zigzag form. All numbers are in LEB128.

#[derive(Default)]
pub(crate) struct Writer(pub Vec<u8>);

/// Reads untrusted bytes. All methods return `None` if they are malformed.
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl Writer {
    pub(crate) fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    /// The first seven fields should be those that differ most often.
    pub(crate) fn record<const N: usize>(&mut self, fields: [u64; N], base: [u64; N]) {
        self.number((0..N).map(|at| u64::from(fields[at] != base[at]) << at).sum());
        for (field, base) in fields.into_iter().zip(base).filter(|(field, base)| field != base) {
            let difference = field.wrapping_sub(base).cast_signed();
            self.number(((difference << 1) ^ (difference >> 63)).cast_unsigned());
        }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }
}

impl<'a> Reader<'a> {
    pub(crate) fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.array()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    pub(crate) fn record<const N: usize>(&mut self, mut base: [u64; N]) -> Option<[u64; N]> {
        let mask = self.number().filter(|mask| mask >> N == 0)?;
        for (_, field) in base.iter_mut().enumerate().filter(|(at, _)| (mask >> at) & 1 == 1) {
            let zigzag = self.number()?;
            *field = field.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
        }
        Some(base)
    }

    pub(crate) fn bytes(&mut self, len: u64) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(len).ok()?)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N as u64)?.try_into().ok()
    }
}
