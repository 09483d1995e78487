//! Segment files in memory that behave like a disk under a page cache.
//!
//! A power cut keeps or loses each sector of each unsynced write. A lost sector keeps its previous
//! content, which in a recycled file is old frames. A block that was being written may also tear,
//! which destroys its synced bytes too. After a failed sync the cache holds bytes that no later
//! sync writes, as on Linux.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::StorageError;
use crate::error::ADVICE_VALUE;
use crate::memory::MemoryFault;
use crate::segments::doublewrite::BLOCK_BYTES;
use crate::segments::recovery::SECTOR_BYTES;
use crate::segments::{Files, Segment, u64_of, usize_of};

/// The number of bytes that a failing write still puts into its file.
const FAILED_WRITE_BYTES: usize = 24;

/// Which of the un-synced sectors a power cut keeps, in the order in which they were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptSectors {
    Nothing,
    All,
    /// The sectors before a random one.
    FirstPart,
    /// The sectors after a random one.
    LastPart,
    /// All but one random sector.
    AllButOne,
    /// Each sector with this probability, in percent.
    Some(u8),
}

/// The segments of a simulated disk. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct MemoryFiles(Arc<Mutex<Folder>>);

#[derive(Debug, Clone, Default)]
struct Folder {
    files: BTreeMap<Segment, File>,
    /// Files deleted since the folder was last synced. A power cut may bring them back.
    removed: Vec<(Segment, File)>,
    marker: Option<Bytes>,
    durable_marker: Option<Bytes>,
    steps: u64,
    reused: u64,
    bytes_read: u64,
    dies_at_step: Option<u64>,
    fail_next_write: Option<MemoryFault>,
    fail_next_sync: Option<MemoryFault>,
}

#[derive(Debug, Clone, Default)]
struct File {
    cached: Vec<u8>,
    durable: Vec<u8>,
    /// The unsynced byte ranges; each lies within one sector.
    dirty: Vec<Range<usize>>,
    unreadable: Vec<Range<u64>>,
}

impl KeptSectors {
    /// One of each kind.
    pub const ALL: [Self; 6] = [
        Self::Nothing,
        Self::All,
        Self::FirstPart,
        Self::LastPart,
        Self::AllButOne,
        Self::Some(50),
    ];
}

impl MemoryFiles {
    /// Cuts the power. `seed` decides which sectors, deletions and sync marker survive.
    pub fn cut(&self, kept: KeptSectors, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let folder = &mut *self.0.lock();
        folder.files.extend(folder.removed.drain(..).filter(|_| rng.bool()));
        for file in folder.files.values_mut() {
            let chosen = rng.usize(..file.dirty.len().max(1));
            file.write_back(|sector| match kept {
                KeptSectors::Nothing => false,
                KeptSectors::All => true,
                KeptSectors::FirstPart => sector < chosen,
                KeptSectors::LastPart => sector > chosen,
                KeptSectors::AllButOne => sector != chosen,
                KeptSectors::Some(percent) => rng.u8(..100) < percent,
            });
            file.cached.clone_from(&file.durable);
        }
        if kept != KeptSectors::Nothing && rng.bool() {
            folder.durable_marker = folder.marker.clone();
        }
        folder.marker = folder.durable_marker.clone();
        folder.dies_at_step = None;
        folder.fail_next_write = None;
        folder.fail_next_sync = None;
    }

    /// Tears about half of the blocks that have unsynced sectors: each becomes zeros, noise or
    /// unreadable. Call [`Self::cut`] next. Returns how many were torn.
    pub fn tear_blocks(&self, seed: u64) -> u64 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut torn = 0;
        for file in self.0.lock().files.values_mut() {
            let blocks: BTreeSet<u64> = file.dirty.iter().map(block_of).collect();
            for block in blocks {
                if rng.bool() {
                    file.tear(block, &mut rng);
                    torn += 1;
                }
            }
        }
        torn
    }

    /// The number of operations that changed or synced a file. A power cut can precede each.
    pub fn steps(&self) -> u64 {
        self.0.lock().steps
    }

    /// How often a file was recycled.
    pub fn reused(&self) -> u64 {
        self.0.lock().reused
    }

    /// The total size of all reads so far.
    pub fn bytes_read(&self) -> u64 {
        self.0.lock().bytes_read
    }

    /// Step number `step`, counted from 0, fails, and so do all later ones until a power cut.
    pub fn die_at_step(&self, step: u64) {
        self.0.lock().dies_at_step = Some(step);
    }

    /// Makes the next write fail after its first bytes; `None` cancels that.
    pub fn fail_next_write(&self, fault: Option<MemoryFault>) {
        self.0.lock().fail_next_write = fault;
    }

    /// Makes the next sync fail; `None` cancels that.
    pub fn fail_next_sync(&self, fault: Option<MemoryFault>) {
        self.0.lock().fail_next_sync = fault;
    }

    /// Corrupts synced bytes, on the disk and in the cache.
    pub fn change(&self, segment: Segment, range: Range<u64>, change: impl FnOnce(&mut [u8])) {
        let range = usize_of(range.start)..usize_of(range.end);
        if let Some(file) = self.0.lock().files.get_mut(&segment) {
            change(&mut file.durable[range.clone()]);
            file.cached[range.clone()].copy_from_slice(&file.durable[range]);
        }
    }

    /// Makes every read that overlaps `range` fail, until it is overwritten or the file is
    /// recycled.
    pub fn make_unreadable(&self, segment: Segment, range: Range<u64>) {
        self.0.lock().files.entry(segment).and_modify(|file| file.unreadable.push(range));
    }

    pub(super) fn duplicate(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().clone())))
    }
}

impl MemoryFiles {
    /// Whether any file has these bytes, or could have them after a power cut.
    pub fn contains(&self, bytes: &[u8]) -> bool {
        let folder = self.0.lock();
        let files = folder.files.values().chain(folder.removed.iter().map(|(_, file)| file));
        let mut copies = files.flat_map(|file| [&file.cached, &file.durable]);
        copies.any(|copy| memchr::memmem::find(copy, bytes).is_some())
    }
}

impl Files for MemoryFiles {
    fn list(&self) -> Result<Vec<Segment>, StorageError> {
        Ok(self.0.lock().files.keys().copied().collect())
    }

    fn size(&self, segment: Segment) -> Result<u64, StorageError> {
        Ok(u64_of(self.0.lock().file(segment)?.cached.len()))
    }

    fn create(&self, segment: Segment, reused: Option<Segment>) -> Result<(), StorageError> {
        let mut folder = self.0.lock();
        folder.step()?;
        let old = reused.and_then(|reused| folder.files.remove(&reused));
        folder.reused += u64::from(old.is_some());
        folder.files.insert(segment, File { unreadable: Vec::new(), ..old.unwrap_or_default() });
        folder.removed.clear();
        Ok(())
    }

    fn write(&self, segment: Segment, position: u64, parts: &[&[u8]]) -> Result<(), StorageError> {
        let mut folder = self.0.lock();
        folder.step()?;
        let mut bytes = parts.concat();
        let fault = folder.fail_next_write.take();
        if fault.is_some() {
            bytes.truncate(FAILED_WRITE_BYTES);
        }
        folder.file(segment)?.write(position, &bytes);
        fault.map_or(Ok(()), |fault| Err(fault.during("a write")))
    }

    fn write_blocks(
        &self,
        segment: Segment,
        position: u64,
        blocks: &[u8],
    ) -> Result<(), StorageError> {
        let mut folder = self.0.lock();
        folder.step()?;
        let file = folder.file(segment)?;
        file.write(position, blocks);
        let end = position + u64_of(blocks.len());
        file.unreadable.retain(|bad| bad.start < position || end < bad.end);
        Ok(())
    }

    fn sync(&self, segment: Segment) -> Result<(), StorageError> {
        let mut folder = self.0.lock();
        folder.step()?;
        let fault = folder.fail_next_sync.take();
        folder.file(segment)?.write_back(|_| fault.is_none());
        fault.map_or(Ok(()), |fault| Err(fault.during("a sync")))
    }

    fn uncache(&self, segment: Segment) {
        self.0.lock().files.entry(segment).and_modify(|file| file.cached.clone_from(&file.durable));
    }

    fn read(&self, segment: Segment, range: Range<u64>) -> Result<Bytes, StorageError> {
        let mut folder = self.0.lock();
        folder.bytes_read += range.end - range.start;
        let file = folder.file(segment)?;
        if file.unreadable.iter().any(|bad| bad.start < range.end && range.start < bad.end) {
            let what = format!("a sector of {segment} can't be read");
            return Err(StorageError::Damaged { what, advice: ADVICE_VALUE });
        }
        let within = |position| usize_of(position).min(file.cached.len());
        Ok(Bytes::copy_from_slice(&file.cached[within(range.start)..within(range.end)]))
    }

    fn truncate(&self, segment: Segment, bytes: u64) -> Result<(), StorageError> {
        let mut folder = self.0.lock();
        folder.step()?;
        let file = folder.file(segment)?;
        file.cached.truncate(usize_of(bytes));
        file.durable.truncate(usize_of(bytes));
        Ok(())
    }

    fn remove(&self, segment: Segment) -> Result<(), StorageError> {
        let folder = &mut *self.0.lock();
        folder.step()?;
        folder.removed.extend(folder.files.remove_entry(&segment));
        Ok(())
    }

    fn write_marker(&self, marker: &[u8]) {
        self.0.lock().marker = Some(Bytes::copy_from_slice(marker));
    }

    fn sync_marker(&self) {
        let folder = &mut *self.0.lock();
        folder.durable_marker.clone_from(&folder.marker);
    }

    fn read_marker(&self) -> Option<Bytes> {
        self.0.lock().marker.clone()
    }
}

impl Folder {
    fn step(&mut self) -> Result<(), StorageError> {
        if self.dies_at_step.is_some_and(|step| self.steps >= step) {
            return Err(StorageError::Io { what: "the power is gone".to_owned(), source: None });
        }
        self.steps += 1;
        Ok(())
    }

    fn file(&mut self, segment: Segment) -> Result<&mut File, StorageError> {
        self.files.get_mut(&segment).ok_or_else(|| StorageError::Damaged {
            what: format!("{segment} is missing"),
            advice: ADVICE_VALUE,
        })
    }
}

impl File {
    fn write(&mut self, position: u64, bytes: &[u8]) {
        let mut start = usize_of(position);
        let end = start + bytes.len();
        overwrite(&mut self.cached, start, bytes);
        while start < end {
            let sector_end = (start + 1).next_multiple_of(usize_of(SECTOR_BYTES)).min(end);
            self.dirty.push(start..sector_end);
            start = sector_end;
        }
    }

    fn tear(&mut self, block: u64, rng: &mut fastrand::Rng) {
        self.dirty.retain(|sector| block_of(sector) != block);
        let start = block * BLOCK_BYTES;
        let mut bytes = vec![0; usize_of(BLOCK_BYTES)];
        match rng.u8(..3) {
            0 => rng.fill(&mut bytes),
            1 => self.unreadable.push(start..start + BLOCK_BYTES),
            _ => {}
        }
        overwrite(&mut self.durable, usize_of(start), &bytes);
    }

    /// Writes back the dirty sectors for whose number `reaches` is true, and marks all as clean.
    fn write_back(&mut self, mut reaches: impl FnMut(usize) -> bool) {
        for (number, range) in self.dirty.drain(..).enumerate() {
            if reaches(number) {
                overwrite(&mut self.durable, range.start, &self.cached[range]);
            }
        }
    }
}

fn block_of(sector: &Range<usize>) -> u64 {
    u64_of(sector.start) / BLOCK_BYTES
}

fn overwrite(file: &mut Vec<u8>, start: usize, bytes: &[u8]) {
    if file.len() < start {
        file.resize(start, 0);
    }
    let (within, behind) = bytes.split_at(bytes.len().min(file.len() - start));
    file[start..start + within.len()].copy_from_slice(within);
    file.extend_from_slice(behind);
}
