//! `Directory`: the segment files of a real node, in the folder `segments` of its data directory.
//!
//! A sync is fastest if it changes no file system metadata. So a new file's blocks are
//! preallocated, and while syncs are small they are also filled with zeros ahead of the writes. A
//! recycled file needs neither.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::fs::{Advice, FallocateFlags};
use rustix::io::{Errno, retry_on_intr};

use super::{Files, Segment, u64_of, usize_of};
use crate::StorageError;
use crate::error::{ADVICE_VALUE, io_error};

const FOLDER: &str = "segments";
const EXTENSION: &str = "seg";
const MARKER_FILE: &str = "SYNCED";

/// The size of the LRU cache of files that are open for reading.
const OPEN_FILES_MAX: usize = 64;

const PAGE_BYTES: u64 = 4 << 10;
static ZEROS: [u8; 4 << 10] = [0; 4 << 10];

/// Blocks are preallocated in steps of this size, so that an idle node takes little space.
const RESERVE_BYTES: u64 = 2 << 20;

const FREED_BYTES_AT_ONCE: u64 = 4 << 20;

/// After this many consecutive syncs below `SMALL_SYNC_BYTES`, the next `ZEROED_BYTES` are zeroed.
const SMALL_SYNCS_MIN: u32 = 16;
const SMALL_SYNC_BYTES: u64 = 16 << 10;
const ZEROED_BYTES: u64 = 256 << 10;

/// The folder of a store's segments. It is created with the first segment.
pub struct Directory {
    path: PathBuf,
    /// Files that are open for reading, most recently used first.
    open: Mutex<VecDeque<(Segment, Arc<File>)>>,
    newest: Mutex<Option<ActiveFile>>,
    marker: Mutex<Option<File>>,
}

/// The file that receives appends. All positions are byte offsets.
struct ActiveFile {
    segment: Segment,
    file: File,
    written: u64,
    synced: u64,
    /// The end of the initialized blocks: written before or after recycling, if only with zeros.
    filled: u64,
    reserved: u64,
    small_syncs: u32,
}

impl Directory {
    /// The segments of the store in `data_dir`.
    pub fn of_store(data_dir: &Path) -> Self {
        Self::at(data_dir.join(FOLDER))
    }

    /// Whether the store in `data_dir` has started to use segments.
    pub(crate) fn exists_in(data_dir: &Path) -> bool {
        data_dir.join(FOLDER).join(MARKER_FILE).exists()
    }

    /// Splits a segment's path into its folder and number; `None` if the name is not a segment's.
    pub(super) fn of_file(file: &Path) -> Option<(Self, Segment)> {
        Some((Self::at(file.parent()?.to_owned()), number_of(file)?))
    }

    fn at(path: PathBuf) -> Self {
        Self { path, open: Mutex::default(), newest: Mutex::default(), marker: Mutex::default() }
    }

    fn path_of(&self, segment: Segment) -> PathBuf {
        self.path.join(name_of(segment))
    }

    fn file(&self, segment: Segment) -> io::Result<Arc<File>> {
        let mut open = self.open.lock();
        let known = open.iter().position(|(of, _)| *of == segment).and_then(|at| open.remove(at));
        // Opened under the lock, so that no file stays open after it was deleted.
        let file = match known {
            Some((_, file)) => file,
            None => Arc::new(File::open(self.path_of(segment))?),
        };
        open.push_front((segment, file.clone()));
        open.truncate(OPEN_FILES_MAX);
        Ok(file)
    }

    fn close(&self, segment: Segment) {
        let mut open = self.open.lock();
        let file = open.iter().position(|(of, _)| *of == segment).and_then(|at| open.remove(at));
        // Unlock first: closing a deleted file frees its blocks, which is slow.
        drop(open);
        drop(file);
    }

    fn make(&self, segment: Segment, reused: Option<Segment>) -> io::Result<()> {
        let writable =
            |path| OpenOptions::new().write(true).create(true).truncate(false).open(path);
        let mut marker = self.marker.lock();
        if marker.is_none() {
            fs::create_dir_all(&self.path)?;
            File::open(self.path.join(".."))?.sync_all()?;
            *marker = Some(writable(self.path.join(MARKER_FILE))?);
        }
        if let Some(reused) = reused {
            fs::rename(self.path_of(reused), self.path_of(segment))?;
            self.close(reused);
        }
        let file = writable(self.path_of(segment))?;
        File::open(&self.path)?.sync_all()?;
        let size = file.metadata()?.len();
        *self.newest.lock() = Some(ActiveFile {
            segment,
            file,
            written: 0,
            synced: 0,
            filled: size,
            reserved: size,
            small_syncs: 0,
        });
        Ok(())
    }

    /// Converts a read error. A missing file or an unreadable block counts as corruption.
    fn read_error(&self, segment: Segment, error: io::Error) -> StorageError {
        let path = self.path_of(segment);
        match Errno::from_io_error(&error) {
            Some(Errno::NOENT | Errno::IO | Errno::BADMSG) => StorageError::Damaged {
                what: format!("reading {}: {error}", path.display()),
                advice: ADVICE_VALUE,
            },
            _ => io_error("reading", &path, error),
        }
    }
}

impl Files for Directory {
    fn list(&self) -> Result<Vec<Segment>, StorageError> {
        let failed = |error| io_error("listing", &self.path, error);
        let files = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            files => files.map_err(failed)?,
        };
        let mut segments = Vec::new();
        for file in files {
            segments.extend(number_of(&file.map_err(failed)?.path()));
        }
        segments.sort();
        Ok(segments)
    }

    fn size(&self, segment: Segment) -> Result<u64, StorageError> {
        let metadata = fs::metadata(self.path_of(segment));
        Ok(metadata.map_err(|error| self.read_error(segment, error))?.len())
    }

    fn create(&self, segment: Segment, reused: Option<Segment>) -> Result<(), StorageError> {
        let made = self.make(segment, reused);
        made.map_err(|error| io_error("creating", &self.path_of(segment), error))
    }

    fn write(&self, segment: Segment, position: u64, parts: &[&[u8]]) -> Result<(), StorageError> {
        let mut newest = self.newest.lock();
        let newest = newest.as_mut().expect("a file is created before it is written");
        if newest.written == 0 {
            newest.written = position;
            newest.synced = position;
        }
        assert_eq!((segment, position), (newest.segment, newest.written), "a log only grows");
        newest.append(parts).map_err(|error| io_error("writing to", &self.path_of(segment), error))
    }

    fn write_blocks(
        &self,
        segment: Segment,
        position: u64,
        blocks: &[u8],
    ) -> Result<(), StorageError> {
        let write = |file: &File| file.write_all_at(blocks, position);
        let written = match self.newest.lock().as_ref().filter(|newest| newest.segment == segment) {
            Some(newest) => write(&newest.file),
            None => OpenOptions::new()
                .write(true)
                .open(self.path_of(segment))
                .and_then(|file| write(&file)),
        };
        written.map_err(|error| io_error("writing to", &self.path_of(segment), error))
    }

    fn sync(&self, segment: Segment) -> Result<(), StorageError> {
        let synced = match self.newest.lock().as_mut().filter(|newest| newest.segment == segment) {
            Some(newest) => newest.sync(),
            // An earlier process wrote this file, and may have crashed before syncing its name.
            None => File::open(&self.path)
                .and_then(|folder| folder.sync_all())
                .and_then(|()| self.file(segment)?.sync_data()),
        };
        synced.map_err(|error| io_error("syncing", &self.path_of(segment), error))
    }

    fn uncache(&self, segment: Segment) {
        if let Ok(file) = self.file(segment) {
            // This fails only on file systems without a page cache.
            let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
        }
    }

    fn read(&self, segment: Segment, range: Range<u64>) -> Result<Bytes, StorageError> {
        let read = self.file(segment).and_then(|file| read_at(&file, range));
        read.map_err(|error| self.read_error(segment, error))
    }

    fn truncate(&self, segment: Segment, bytes: u64) -> Result<(), StorageError> {
        let path = self.path_of(segment);
        let cut = OpenOptions::new().write(true).open(&path).and_then(|file| file.set_len(bytes));
        cut.map_err(|error| io_error("shortening", &path, error))
    }

    fn remove(&self, segment: Segment) -> Result<(), StorageError> {
        let path = self.path_of(segment);
        let file = OpenOptions::new().write(true).open(&path);
        fs::remove_file(&path).map_err(|error| io_error("deleting", &path, error))?;
        // After an error, closing the file frees the rest.
        drop(file.and_then(|file| free_in_steps(&file)));
        self.close(segment);
        Ok(())
    }

    fn write_marker(&self, marker: &[u8]) {
        if let Some(Err(error)) =
            self.marker.lock().as_ref().map(|file| file.write_all_at(marker, 0))
        {
            tracing::debug!(%error, "the note of what was synced can't be written");
        }
    }

    fn sync_marker(&self) {
        // Opens the file again to avoid the marker's lock, which each synced write takes.
        if let Err(error) =
            File::open(self.path.join(MARKER_FILE)).and_then(|file| file.sync_data())
        {
            tracing::debug!(%error, "the note of what was synced can't be synced");
        }
    }

    fn read_marker(&self) -> Option<Bytes> {
        File::open(self.path.join(MARKER_FILE)).and_then(|file| read_at(&file, 0..PAGE_BYTES)).ok()
    }
}

/// Frees the blocks of a deleted file, and leaves the disk to syncs two thirds of the time. A file
/// system mounted with `discard` would otherwise stall them for the whole file, 10 ms or more.
fn free_in_steps(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    // The blocks still belong to a copy by hard links.
    let steps = if metadata.nlink() > 0 { 0 } else { metadata.len() / FREED_BYTES_AT_ONCE };
    for step in (1..steps).rev() {
        let began = tokio::time::Instant::now();
        file.set_len(step * FREED_BYTES_AT_ONCE)?;
        std::thread::sleep(began.elapsed() * 2);
    }
    Ok(())
}

impl ActiveFile {
    fn append(&mut self, parts: &[&[u8]]) -> io::Result<()> {
        let end = self.written + parts.iter().map(|part| u64_of(part.len())).sum::<u64>();
        let page_end = end.next_multiple_of(PAGE_BYTES);
        self.reserve(page_end);
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        // Pad to a whole page, or the kernel would first read the rest of the page from disk.
        if page_end > self.written.next_multiple_of(PAGE_BYTES) {
            slices.push(IoSlice::new(&ZEROS[..usize_of(page_end - end)]));
        }
        let mut rest = &mut slices[..];
        let mut position = self.written;
        while position < end {
            let count = retry_on_intr(|| rustix::io::pwritev(&self.file, rest, position))?;
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut rest, count);
            position += u64_of(count);
        }
        self.written = end;
        self.filled = self.filled.max(page_end);
        Ok(())
    }

    fn reserve(&mut self, end: u64) {
        if end > self.reserved {
            let more = end.next_multiple_of(RESERVE_BYTES) - self.reserved;
            // Preallocation is optional; the write itself reports a full disk.
            let _ = rustix::fs::fallocate(&self.file, FallocateFlags::empty(), self.reserved, more);
            self.reserved += more;
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        let is_small = self.written - self.synced < SMALL_SYNC_BYTES;
        self.small_syncs = if is_small { self.small_syncs.saturating_add(1) } else { 0 };
        if self.small_syncs >= SMALL_SYNCS_MIN && self.filled < self.written + SMALL_SYNC_BYTES {
            let end = self.filled + ZEROED_BYTES;
            self.reserve(end);
            // Page by page, because the kernel caches a large write as one unit, and each small
            // sync would then process all of it.
            while self.filled < end {
                self.file.write_all_at(&ZEROS, self.filled)?;
                self.filled += PAGE_BYTES;
            }
        }
        self.synced = self.written;
        self.file.sync_data()
    }
}

fn read_at(file: &File, range: Range<u64>) -> io::Result<Bytes> {
    let wanted = usize_of(range.end - range.start);
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(wanted)?;
    while bytes.len() < wanted {
        let position = range.start + u64_of(bytes.len());
        let read = || rustix::io::pread(file, rustix::buffer::spare_capacity(&mut bytes), position);
        if retry_on_intr(read)? == 0 {
            break;
        }
    }
    bytes.truncate(wanted);
    Ok(bytes.into())
}

fn name_of(segment: Segment) -> String {
    format!("{:012}.{EXTENSION}", segment.0)
}

fn number_of(file: &Path) -> Option<Segment> {
    let segment = Segment(file.file_stem()?.to_str()?.parse().ok()?);
    (*file.file_name()? == *name_of(segment)).then_some(segment)
}
