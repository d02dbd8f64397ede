//! Reader for line-based list files.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use flate2::bufread::MultiGzDecoder;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Longer lines end the reading, so that a file of another format cannot exhaust memory.
const MAX_LINE_BYTES: u64 = 64 << 10;
/// Maximum line numbers in an error.
const MAX_REPORTED_LINES: usize = 10;

/// A list file is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    #[error("cannot read {}: {error}; check {key}", path.display())]
    Read {
        /// The setting or argument that specifies `path`.
        key: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    /// Some lines are neither an entry nor a comment.
    #[error(
        "{}:{first}: expected {expected}, or a comment that starts with #{}",
        path.display(),
        other_lines(others, *count)
    )]
    Lines {
        path: PathBuf,
        /// One-based number of the first invalid line.
        first: usize,
        /// Numbers of the next invalid lines.
        others: Vec<usize>,
        /// Total number of invalid lines.
        count: usize,
        /// Description of a valid entry.
        expected: &'static str,
    },
}

fn other_lines(others: &[usize], count: usize) -> String {
    let numbers = others.iter().map(usize::to_string).collect::<Vec<_>>().join(", ");
    match (others.len(), count - 1 - others.len()) {
        (0, _) => String::new(),
        (1, _) => format!("; also in line {numbers}"),
        (_, 0) => format!("; also in lines {numbers}"),
        (_, more) => format!("; also in lines {numbers} and {more} more"),
    }
}

/// Calls `add` with each trimmed line that is not empty or a comment (`#`, `;` or `//`). The file may be compressed with
/// gzip. `key` and `expected` are used in error messages.
///
/// # Errors
/// Fails if the file is unreadable or `add` returns `false` for any line.
pub fn read_list(
    path: &Path,
    key: &'static str,
    expected: &'static str,
    mut add: impl FnMut(&[u8]) -> bool,
) -> Result<(), ListError> {
    let failed = |error| ListError::Read { key, path: path.to_owned(), error };
    let mut file = open(path).map_err(failed)?;
    // Read bytes, so that names and comments need not be UTF-8.
    let mut bytes = Vec::new();
    let mut invalid = Vec::new();
    let mut count = 0;
    for line in 1.. {
        bytes.clear();
        let length = file.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes).map_err(failed)? as u64;
        // Concatenated files have a mark at the start of each part.
        let entry = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes).trim_ascii();
        let is_comment = matches!(entry, [] | [b'#' | b';', ..] | [b'/', b'/', ..]);
        if length == MAX_LINE_BYTES || !is_comment && !add(entry) {
            invalid.extend((count < MAX_REPORTED_LINES).then_some(line));
            count += 1;
        }
        if length == 0 || length == MAX_LINE_BYTES {
            break;
        }
    }
    match invalid[..] {
        [] => Ok(()),
        [first, ref others @ ..] => {
            Err(ListError::Lines { path: path.to_owned(), first, others: others.to_vec(), count, expected })
        }
    }
}

fn open(path: &Path) -> io::Result<Box<dyn BufRead>> {
    let mut file = BufReader::new(File::open(path)?);
    let is_compressed = file.fill_buf()?.starts_with(&GZIP_MAGIC);
    Ok(if is_compressed { Box::new(BufReader::new(MultiGzDecoder::new(file))) } else { Box::new(file) })
}

/// Returns the part of a line before a `#` comment.
pub fn without_comment(line: &[u8]) -> &[u8] {
    line.split(|byte| *byte == b'#').next().unwrap_or_default().trim_ascii()
}

/// Returns the first field of a line, without the name or comment that may follow.
pub(super) fn first_field(line: &[u8]) -> &[u8] {
    line.split(|byte| byte.is_ascii_whitespace() || matches!(byte, b'#' | b';' | b',')).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;

    use super::*;

    /// Reads a list whose valid entries are numbers.
    fn read(content: &[u8]) -> Result<Vec<u32>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        let mut numbers = Vec::new();
        let add = |line: &[u8]| String::from_utf8_lossy(first_field(line)).parse().map(|it| numbers.push(it)).is_ok();
        read_list(file.path(), "the file", "a number", add).map_err(|error| error.to_string())?;
        Ok(numbers)
    }

    fn gzip(content: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Default::default());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn reads_marks_comments_names_and_gzip() {
        let text = "\u{feff}1\r\n; a\n// b\n # c\n\n2 name\n\u{feff}3\t#4\n5,name\n6;7".as_bytes();
        for content in [text.to_vec(), gzip(text), [gzip(&text[..20]), gzip(&text[20..])].concat()] {
            assert_eq!(read(&content), Ok(vec![1, 2, 3, 5, 6]));
        }
    }

    #[test]
    fn rejects_truncated_gzip() {
        let compressed = gzip(b"1\n2\n");
        assert!(read(&compressed[..compressed.len() - 4]).unwrap_err().starts_with("cannot read"));
    }

    #[test]
    fn reports_the_numbers_of_invalid_lines() {
        for (content, end) in [
            ("1\nx\n".into(), ":2: expected a number, or a comment that starts with #"),
            ("x\n1\nx".into(), "#; also in line 3"),
            ("x\nx\n1\nx\n".into(), "#; also in lines 2, 4"),
            ("x\n".repeat(25), "8, 9, 10 and 15 more"),
            (format!("1\n2 {}\n", "a".repeat(70_000)), ":2: expected a number, or a comment that starts with #"),
        ] {
            let error = read(String::as_bytes(&content)).unwrap_err();
            assert!(error.ends_with(end), "{error}");
        }
    }
}
