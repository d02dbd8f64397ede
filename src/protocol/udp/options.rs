//! The options that may follow an announce (BEP 41).

const END_OF_OPTIONS: u8 = 0;
const NOP: u8 = 1;
/// The option type that carries a chunk of the announce URL (BEP 41).
pub const URL_DATA: u8 = 2;

/// The lazily parsed options after an announce (BEP 41).
///
/// Parsing stops silently at the first malformed option, because clients append arbitrary data that must not fail the
/// announce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options<'a>(&'a [u8]);

impl<'a> Options<'a> {
    /// Wraps encoded options without validating them.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The options in wire form.
    pub const fn as_bytes(&self) -> &'a [u8] {
        self.0
    }

    /// The chunks of the announce URL's path and query, in order. Each has up to 255 bytes.
    pub fn url_data(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        UrlData(self.0)
    }
}

/// Iterates over the bodies of the [`URL_DATA`] options, and skips those of unsupported types.
struct UrlData<'a>(&'a [u8]);

impl<'a> Iterator for UrlData<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            // `take` fuses the iterator after an end marker or a malformed option.
            let (&kind, rest) = std::mem::take(&mut self.0).split_first()?;
            match kind {
                END_OF_OPTIONS => return None,
                NOP => self.0 = rest,
                kind => {
                    let (&len, rest) = rest.split_first()?;
                    let (data, rest) = rest.split_at_checked(len.into())?;
                    self.0 = rest;
                    if kind == URL_DATA {
                        return Some(data);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(bytes: &[u8]) -> Vec<u8> {
        Options::new(bytes).url_data().flatten().copied().collect()
    }

    #[test]
    fn url_data_skips_other_options() {
        assert_eq!(url(b"\x02\x09/announce\x01\x07\x02??\x02\x05?k=v1\x00\x02\x01x"), b"/announce?k=v1");
    }

    #[test]
    fn malformed_options_end_the_list() {
        for bytes in [&b""[..], b"\x00", b"\x02", b"\x02\x05abcd", b"\x09", b"\x01\x01\x01", b"\x02\x00"] {
            assert_eq!(url(bytes), b"");
        }
        assert_eq!(url(b"\x02\x01a\x02\xffbc"), b"a");
    }

    #[test]
    fn stops_at_end_marker() {
        let mut options = Options::new(b"\x00\x02\x01x").url_data();
        assert_eq!((options.next(), options.next()), (None, None));
    }
}
