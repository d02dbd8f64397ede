//! One file of records.
//!
//! A record is a header of three little-endian 32-bit words, and the payload. The words are the payload's length, its
//! CRC-32, and the CRC-32 of those two and of the record's address. The last finds a write that went to the wrong place,
//! and lets a scan find the next record behind a damaged one.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::manifest::Manifest;
use super::{Location, LogError, SCAN_BYTES};
use crate::faults;
use crate::volume::{File, Volume};

pub(super) const HEADER_BYTES: u32 = 12;
/// Set in the length of the first record of an append. It proves that everything before it had been synced.
const FIRST: u32 = 1 << 31;
const BLOCK_BYTES: usize = 4096;

pub(super) struct Segment {
    file: Box<dyn File>,
    name: String,
    path: PathBuf,
    number: u32,
    /// The CRC-32 of the log's salt and the file's name, from which those of its headers start.
    seed: u32,
    /// The bytes that are durable. A damaged file may be shorter.
    len: u32,
    /// Whether the file may be longer than `len`.
    has_failed_append: bool,
}

/// The result of [`Segment::scan`].
pub(super) struct Scan {
    /// Where to continue, unless the segment has ended.
    pub next: Option<u32>,
    /// Whether some bytes belong to no intact record.
    pub has_gap: bool,
}

struct Header {
    /// Includes the header itself.
    size: u32,
    is_first: bool,
    checksum: u32,
}

impl Header {
    fn payload<'a>(&self, record: &'a [u8]) -> Option<&'a [u8]> {
        let payload = record.get(HEADER_BYTES as usize..self.size as usize)?;
        (crc32fast::hash(payload) == self.checksum).then_some(payload)
    }
}

impl Segment {
    /// Returns the number in the name of a segment's file.
    pub(super) fn number(file: &str) -> Option<u32> {
        file.strip_suffix(".log").filter(|digits| digits.len() == 10)?.parse().ok()
    }

    /// A missing file is created, and is damaged unless `len` is zero.
    pub(super) fn open(volume: &dyn Volume, log: &str, salt: u64, number: u32, len: u32) -> Result<Self, LogError> {
        let name = format!("{log}/{number:010}.log");
        let path = volume.path(&name);
        let file = volume.file(&name).map_err(|error| LogError::Io { path: path.clone(), error })?;
        let seed = crc32fast::hash(&[&salt.to_le_bytes(), name.as_bytes()].concat());
        Ok(Self { file, name, path, number, seed, len, has_failed_append: false })
    }

    pub(super) const fn len(&self) -> u32 {
        self.len
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Takes the whole file for durable.
    pub(super) fn accept_file(&mut self) -> Result<(), LogError> {
        self.len = self.len.max(self.file_len()?);
        Ok(())
    }

    /// Takes the records behind the known length for durable, up to a gap in the last append.
    pub(super) fn accept_uncommitted(&mut self, manifest: &Manifest) -> Result<(), LogError> {
        let mut end = self.len;
        let file_len = self.file_len()?;
        let mut next = Some(end).filter(|end| *end < file_len);
        while let Some(offset) = next {
            let scan = self.scan_until(manifest, offset, file_len, |location, header, _| {
                if location.offset == end || header.is_first {
                    end = location.offset + location.size;
                }
            });
            next = scan?.next;
        }
        if end > self.len {
            // A killed process may have left them in the page cache.
            self.file.sync().map_err(self.failed())?;
            self.len = end;
        }
        Ok(())
    }

    /// Drops what follows the durable records, so that no later scan takes it for a part of the log.
    pub(super) fn truncate(&mut self) -> Result<(), LogError> {
        if self.file_len()? > self.len {
            self.file.set_len(self.len.into()).and_then(|()| self.file.sync()).map_err(self.failed())?;
        }
        self.has_failed_append = false;
        Ok(())
    }

    pub(super) fn drop_failed_append(&mut self) -> Result<(), LogError> {
        if self.has_failed_append { self.truncate() } else { Ok(()) }
    }

    pub(super) fn append(&mut self, records: &[impl AsRef<[u8]>]) -> Result<Vec<Location>, LogError> {
        let mut bytes = Vec::new();
        let mut locations = Vec::with_capacity(records.len());
        for record in records {
            let payload = record.as_ref();
            let offset = self.len + bytes.len() as u32;
            let length = payload.len() as u32 | if bytes.is_empty() { FIRST } else { 0 };
            let checksum = crc32fast::hash(payload);
            let header = [length, checksum, self.header_checksum(offset, length, checksum)];
            bytes.extend_from_slice(header.map(u32::to_le_bytes).as_flattened());
            bytes.extend_from_slice(payload);
            locations.push(Location { segment: self.number, offset, size: HEADER_BYTES + payload.len() as u32 });
        }
        let sync = |()| if faults::SKIP_SYNC.is_on() { Ok(()) } else { self.file.sync() };
        if let Err(error) = self.file.write_at(self.len.into(), &bytes).and_then(sync) {
            self.has_failed_append = true;
            // That frees the space at once. The next append tries again.
            let _ = self.truncate();
            return Err(self.failed()(error));
        }
        self.len += bytes.len() as u32;
        Ok(locations)
    }

    /// Returns `None` if the record is damaged.
    pub(super) fn read(&self, manifest: &Manifest, location: Location) -> Result<Option<Vec<u8>>, LogError> {
        let Location { offset, size, .. } = location;
        let record = self.bytes(manifest, offset, size)?;
        if faults::TRUST_DISK.is_on() {
            return Ok(record.get(HEADER_BYTES as usize..).map(Vec::from));
        }
        Ok(self.header(offset, &record).and_then(|header| header.payload(&record)).map(Vec::from))
    }

    /// Visits the intact records that begin within [`SCAN_BYTES`] of `from`.
    pub(super) fn scan(
        &self,
        manifest: &Manifest,
        from: u32,
        mut visit: impl FnMut(Location, &[u8]),
    ) -> Result<Scan, LogError> {
        let end = self.len.min(self.file_len()?);
        let scan = self.scan_until(manifest, from, end, |location, _, payload| visit(location, payload))?;
        Ok(Scan { has_gap: scan.has_gap || end < self.len, ..scan })
    }

    fn scan_until(
        &self,
        manifest: &Manifest,
        from: u32,
        end: u32,
        mut visit: impl FnMut(Location, &Header, &[u8]),
    ) -> Result<Scan, LogError> {
        let window = self.bytes(manifest, from, end.saturating_sub(from).min(SCAN_BYTES + HEADER_BYTES))?;
        let mut offset = from;
        let mut has_gap = false;
        while offset < end && offset - from < SCAN_BYTES {
            let mut record = &window[(offset - from) as usize..];
            let header = self.header(offset, record).filter(|header| header.size <= end - offset);
            let whole;
            if let Some(header) = header.as_ref().filter(|header| header.size as usize > record.len()) {
                whole = self.bytes(manifest, offset, header.size)?;
                record = &whole;
            }
            let Some((header, payload)) =
                header.and_then(|header| header.payload(record).map(|payload| (header, payload)))
            else {
                has_gap = true;
                offset += 1;
                continue;
            };
            visit(Location { segment: self.number, offset, size: header.size }, &header, payload);
            offset += header.size;
        }
        Ok(Scan { next: (offset < end).then_some(offset), has_gap })
    }

    /// Makes the scan from `offset` read the disk.
    pub(super) fn uncache(&self, offset: u32) {
        self.file.uncache(offset.into(), SCAN_BYTES.into());
    }

    /// Whether the file is still in its directory. An open one stays readable after it is deleted or replaced.
    pub(super) fn is_linked(&self) -> bool {
        self.file.is_linked()
    }

    pub(super) fn remove(self, volume: &dyn Volume) -> Result<(), LogError> {
        volume.remove(&self.name).map_err(self.failed())
    }

    fn header(&self, offset: u32, record: &[u8]) -> Option<Header> {
        let (words, _) = record.as_chunks();
        let [length, checksum, header_checksum] = words.first_chunk()?.map(u32::from_le_bytes);
        let header = Header { size: (length & !FIRST) + HEADER_BYTES, is_first: length & FIRST != 0, checksum };
        (header_checksum == self.header_checksum(offset, length, checksum)).then_some(header)
    }

    fn header_checksum(&self, offset: u32, length: u32, checksum: u32) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.seed);
        hasher.update([offset, length, checksum].map(u32::to_le_bytes).as_flattened());
        hasher.finalize()
    }

    /// Reads `len` bytes. Those that the file or the disk has lost are zero, so that they fail verification like other
    /// damage. While the manifest is unreadable too, the whole disk is unavailable, and nothing is known to be lost.
    fn bytes(&self, manifest: &Manifest, offset: u32, len: u32) -> Result<Vec<u8>, LogError> {
        let mut bytes = vec![0; len as usize];
        match self.file.read_at(offset.into(), &mut bytes) {
            Err(error) if is_bad_sector(&error) => {}
            result => return result.map(|()| bytes).map_err(self.failed()),
        }
        let mut start = 0;
        while start < bytes.len() {
            let position = offset as usize + start;
            let end = bytes.len().min(start + BLOCK_BYTES - position % BLOCK_BYTES);
            if self.file.read_at(position as u64, &mut bytes[start..end]).is_err() {
                // Between two looks at the manifest, in case the disk is just leaving or returning.
                let was_available = manifest.is_readable();
                match self.file.read_at(position as u64, &mut bytes[start..end]) {
                    Err(error) if is_bad_sector(&error) && was_available && manifest.is_readable() => {
                        bytes[start..end].fill(0);
                    }
                    result => result.map_err(self.failed())?,
                }
            }
            start = end;
        }
        Ok(bytes)
    }

    fn file_len(&self) -> Result<u32, LogError> {
        // No segment is that long, so the rest is not the log's.
        Ok(self.file.size().map_err(self.failed())?.min((u32::MAX / 2).into()) as u32)
    }

    fn failed(&self) -> impl FnOnce(io::Error) -> LogError {
        |error| LogError::Io { path: self.path.clone(), error }
    }
}

/// Whether an error may come from a bad sector, or from a mismatch of the file system's own checksum.
pub(super) fn is_bad_sector(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}
