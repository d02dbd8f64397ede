//! Lossless conversion of TXT data between the wire format and zone file syntax (RFC 1035, sections 3.3.14 and 5.1).
//!
//! The text form omits the outermost quotes, so a single plain string is its own text form.

/// Separates two character strings.
const BOUNDARY: &str = "\" \"";

/// Removes the outermost quotes from TXT data in zone file syntax.
pub(super) fn unquote(text: &str) -> &str {
    text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text)
}

/// Converts RDATA to text. Returns `None` if it is truncated.
pub(super) fn decode(mut data: &[u8]) -> Option<String> {
    let escape = |&byte: &u8| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(byte)),
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\{byte:03}"),
    };
    let mut strings: Vec<String> = Vec::new();
    while let Some((&length, rest)) = data.split_first() {
        let (string, rest) = rest.split_at_checked(length.into())?;
        strings.push(string.iter().map(escape).collect());
        data = rest;
    }
    Some(strings.join(BOUNDARY))
}

/// Converts text to RDATA. Returns `None` if an escape is invalid or a string exceeds 255 bytes.
pub(super) fn encode(text: &str) -> Option<Vec<u8>> {
    let mut data = vec![0u8];
    let mut start = 0;
    let mut rest = text.as_bytes();
    loop {
        let (byte, tail) = match rest {
            [] => return Some(data),
            [b'"', b' ', b'"', tail @ ..] => {
                (start, rest) = (data.len(), tail);
                data.push(0);
                continue;
            }
            [b'\\', b'0'..=b'9', _, _, tail @ ..] => (str::from_utf8(&rest[1..4]).ok()?.parse().ok()?, tail),
            [b'\\', byte, tail @ ..] | [byte, tail @ ..] => (*byte, tail),
        };
        data[start] = data[start].checked_add(1)?;
        data.push(byte);
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn uses_zone_file_syntax() {
        assert_eq!(decode(b"\x03a\"b\x00\x02\xe9\\").unwrap(), r#"a\"b" "" "\233\\"#);
        assert_eq!(encode("plain").unwrap(), b"\x05plain");
        assert_eq!((encode(&"x".repeat(256)), encode(r"\256"), decode(b"\x02a")), (None, None, None));
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn round_trips(strings in vec(vec(prop_oneof![any::<u8>(), Just(b'"'), Just(b' '), Just(b'\\')], 0..256), 1..4)) {
            let data: Vec<u8> = strings.iter().flat_map(|string| [&[string.len() as u8], &string[..]].concat()).collect();
            prop_assert_eq!(encode(&decode(&data).unwrap()), Some(data));
        }

        #[test]
        fn accepts_any_input(data in vec(any::<u8>(), 0..40), text in r#"[\\" 0-9é]{0,20}"#) {
            let _ = (decode(&data), encode(&text));
        }
    }
}
