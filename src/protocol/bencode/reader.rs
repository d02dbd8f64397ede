//! Accepts only canonical bencode, to catch output that strict clients would reject.

use torrust_bencode::{BDecodeOpt, BRefAccess, BencodeParseError, BencodeRef, RefKind};

/// Maximum nesting depth of values. Scrape responses need four levels.
const MAX_DEPTH: usize = 16;

/// The input is not canonical bencode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input ends within a value.
    #[error("unexpected end of input")]
    End,
    /// No value starts with this byte.
    #[error("unexpected byte {0:#04x}")]
    UnexpectedByte(u8),
    /// An integer or a length with leading zeros or a plus sign, without digits, negative zero, or too large.
    #[error("non-canonical or out-of-range number")]
    Number,
    /// A key is not greater than the one before it.
    #[error("unsorted or duplicate dictionary keys")]
    KeyOrder,
    /// Values are nested too deeply.
    #[error("nesting exceeds {MAX_DEPTH} levels")]
    Depth,
    /// This many bytes follow the value.
    #[error("{0} trailing bytes")]
    Trailing(usize),
}

/// Parses `input` as exactly one value, whose strings borrow from it.
///
/// # Errors
/// Fails if the input is malformed, not canonical, nested deeper than 16 levels or has trailing bytes.
pub fn parse(input: &[u8]) -> Result<BencodeRef<'_>, Error> {
    // The library checks the order of keys. It would report trailing bytes as missing ones, so they are counted here.
    let options = BDecodeOpt::new(MAX_DEPTH, true, false);
    let value = BencodeRef::decode(input, options).map_err(|error| match error {
        BencodeParseError::BytesEmpty { .. }
        | BencodeParseError::InvalidIntNoDelimiter { .. }
        | BencodeParseError::InvalidLengthOverflow { .. } => Error::End,
        BencodeParseError::InvalidByte { pos } => input.get(pos).copied().map_or(Error::End, Error::UnexpectedByte),
        BencodeParseError::InvalidKeyOrdering { .. } | BencodeParseError::InvalidKeyDuplicates { .. } => {
            Error::KeyOrder
        }
        BencodeParseError::InvalidRecursionExceeded { .. } => Error::Depth,
        _ => Error::Number,
    })?;
    // The library accepts a plus sign before an integer or the length of a key.
    if value.buffer().len() != canonical_len(&value) {
        return Err(Error::Number);
    }
    match input.len() - value.buffer().len() {
        0 => Ok(value),
        left => Err(Error::Trailing(left)),
    }
}

/// Looks up `key`. Returns `None` if it is missing or `dict` is not a dictionary.
pub fn get<'a, 'b>(dict: &'b BencodeRef<'a>, key: impl AsRef<[u8]>) -> Option<&'b BencodeRef<'a>> {
    dict.dict()?.lookup(key.as_ref())
}

/// Returns the length of the canonical encoding of `value`, in bytes.
fn canonical_len(value: &BencodeRef<'_>) -> usize {
    let string_len = |bytes: &[u8]| itoa::Buffer::new().format(bytes.len()).len() + 1 + bytes.len();
    match value.kind() {
        RefKind::Int(int) => 2 + itoa::Buffer::new().format(int).len(),
        RefKind::Bytes(bytes) => string_len(bytes),
        RefKind::List(values) => 2 + values.into_iter().map(canonical_len).sum::<usize>(),
        RefKind::Dict(entries) => {
            2 + entries.to_list().iter().map(|(key, value)| string_len(key) + canonical_len(value)).sum::<usize>()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn examples_of_bep_3() {
        for input in ["4:spam", "0:", "i3e", "i-3e", "i0e", "l4:spam4:eggse", "d4:spaml1:a1:bee"] {
            assert!(parse(input.as_bytes()).is_ok(), "{input}");
        }
        let dict = parse(b"d3:cow3:moo4:spam4:eggse").unwrap();
        assert_eq!(get(&dict, "cow").and_then(BencodeRef::str), Some("moo"));
        assert_eq!(get(&dict, "eggs"), None);
    }

    #[test]
    fn only_canonical_bencode_is_accepted() {
        for (input, error) in [
            (&b""[..], Error::End),
            (b"i3", Error::End),
            (b"5:spam", Error::End),
            (b"l", Error::End),
            (b"d1:a", Error::End),
            (b"i03e", Error::Number),
            (b"i-0e", Error::Number),
            (b"ie", Error::Number),
            (b"i+3e", Error::Number),
            (b"ld1:ai+3eee", Error::Number),
            (b"d+1:ai3ee", Error::Number),
            (b"i1_0e", Error::Number),
            (b"i9223372036854775808e", Error::Number),
            (b"01:a", Error::Number),
            (b"999999999999999999999999:a", Error::Number),
            (b"9223372036854775807:a", Error::End),
            (b"-1:a", Error::UnexpectedByte(b'-')),
            (b"x", Error::UnexpectedByte(b'x')),
            (b"di1e1:ae", Error::Number),
            (b"i1ei2e", Error::Trailing(3)),
        ] {
            assert_eq!(parse(input), Err(error), "{}", input.escape_ascii());
        }
        assert_eq!(parse(b"i-9223372036854775808e").unwrap().int(), Some(i64::MIN));
    }

    #[test]
    fn trap_35_rejects_unsorted_or_duplicate_keys() {
        assert_eq!(parse(b"d1:bi0e1:ai0ee"), Err(Error::KeyOrder));
        assert_eq!(parse(b"d1:ai0e1:ai0ee"), Err(Error::KeyOrder));
    }

    #[test]
    fn nesting_is_bounded() {
        let nested = |depth| ["l".repeat(depth), "e".repeat(depth)].concat();
        assert!(parse(nested(MAX_DEPTH).as_bytes()).is_ok());
        assert_eq!(parse(nested(MAX_DEPTH + 1).as_bytes()), Err(Error::Depth));
        assert_eq!(parse("d1:a".repeat(100).as_bytes()), Err(Error::Depth));
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn no_input_panics(input: Vec<u8>, words in "[ilde0-9:-]{0,40}") {
            let _ = parse(&input);
            let _ = parse(words.as_bytes());
        }

        #[test]
        fn integers_round_trip_unless_truncated(int: i64) {
            let text = format!("i{int}e");
            prop_assert_eq!(parse(text.as_bytes()).unwrap().int(), Some(int));
            for len in 0..text.len() {
                prop_assert_eq!(parse(&text.as_bytes()[..len]), Err(Error::End));
            }
        }
    }
}
