//! Text from foreign sources: the files that people supply, and what may be shown of it on a terminal.

use std::error::Error;
use std::fmt::Write;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

/// Maximum length of a line, and of a file that is read as a whole.
const MAX_BYTES: usize = 16 << 20;
/// What Windows puts at the start of a text file.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// The lines of a text, whichever way they end. A byte order mark selects the encoding, and is removed. Without one, the
/// bytes stay as they are, so that names and comments need not be UTF-8.
pub struct Lines<R> {
    input: BufReader<DecodeReaderBytes<R, Vec<u8>>>,
    line: Vec<u8>,
    number: usize,
    /// The byte that has ended the previous line.
    end: u8,
}

/// A line, without its end.
pub struct Line<'a> {
    /// Starts at 1.
    pub number: usize,
    pub bytes: &'a [u8],
    /// Whether a carriage return alone has ended the previous line.
    pub follows_return: bool,
}

impl<R: Read> Lines<R> {
    pub fn new(input: R) -> Self {
        let input = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input);
        Self { input: BufReader::new(input), line: Vec::new(), number: 0, end: b'\n' }
    }

    /// Returns `None` at the end of the text.
    ///
    /// # Errors
    /// If the input is unreadable, or the line is longer than 16 MiB.
    pub fn next_line(&mut self) -> io::Result<Option<Line<'_>>> {
        if self.end == b'\r' && self.input.fill_buf()?.starts_with(b"\n") {
            self.input.consume(1);
            self.end = b'\n';
        }
        if self.input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let follows_return = self.end == b'\r';
        self.line.clear();
        self.number += 1;
        loop {
            let chunk = self.input.fill_buf()?;
            let end = memchr::memchr2(b'\n', b'\r', chunk);
            let length = end.unwrap_or(chunk.len());
            self.line.extend_from_slice(&chunk[..length]);
            self.end = chunk.get(length).copied().unwrap_or(b'\n');
            let is_complete = end.is_some() || chunk.is_empty();
            self.input.consume(length + usize::from(end.is_some()));
            if self.line.len() > MAX_BYTES {
                return Err(too_long(&format!("line {}", self.number)));
            }
            if is_complete {
                // Concatenated files have a mark at the start of each part.
                let bytes = self.line.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(&self.line);
                return Ok(Some(Line { number: self.number, bytes, follows_return }));
            }
        }
    }
}

fn too_long(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{what} exceeds the limit of {} MiB", MAX_BYTES >> 20))
}

/// Reads the [`Lines`] of a file, and ends each with a line feed.
///
/// # Errors
/// If the file is unreadable, or larger than 16 MiB.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut lines = Lines::new(File::open(path)?);
    let mut text = Vec::new();
    while let Some(line) = lines.next_line()? {
        text.extend_from_slice(line.bytes);
        text.push(b'\n');
        if text.len() > MAX_BYTES {
            return Err(too_long("the file"));
        }
    }
    Ok(text)
}

/// Like [`read`], for a file of which every character matters.
///
/// # Errors
/// Also if its encoding is unknown.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|_| io::Error::new(ErrorKind::InvalidData, "it is not text in UTF-8"))
}

/// Reads a file whose exact bytes are signed or derive keys. The text keeps its line ends and any [`BYTE_ORDER_MARK`].
///
/// # Errors
/// If the file is unreadable, larger than 16 MiB, or not UTF-8.
pub fn read_exact(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)? > MAX_BYTES {
        return Err(too_long("the file"));
    }
    let cause = "it must be in UTF-8, but is in another encoding, such as UTF-16 with a byte order mark";
    String::from_utf8(bytes).map_err(|_| io::Error::new(ErrorKind::InvalidData, cause))
}

/// Escapes control characters, which could otherwise command the terminal, and those that reverse the text. The escapes
/// are those of JSON, so a string in a JSON document keeps its value.
pub fn printable(text: &str) -> String {
    // Plain ASCII, the usual case, needs no escapes.
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return text.to_owned();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns the message of the innermost error. HTTP clients wrap it in a generic one, such as "error sending request".
pub fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_and_line_ends_make_no_difference() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["\u{feff}é\n\nb\n", "\u{feff}é\r\n\r\n\u{feff}b", "\u{feff}é\r\rb\r"] {
            let units = || text.encode_utf16();
            let little: Vec<_> = units().flat_map(u16::to_le_bytes).collect();
            let big: Vec<_> = units().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes(), &text.as_bytes()[3..], &little, &big] {
                std::fs::write(&file, bytes).unwrap();
                assert_eq!(read_to_string(&file).unwrap(), "é\n\nb\n", "{bytes:?}");
            }
        }
    }

    #[test]
    fn endless_input_is_refused_with_the_limit() {
        for error in [read("/dev/zero").unwrap_err(), read_exact(Path::new("/dev/zero")).unwrap_err()] {
            assert!(error.to_string().ends_with("exceeds the limit of 16 MiB"), "{error}");
        }
    }
}
