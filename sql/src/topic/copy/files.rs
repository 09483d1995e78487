//! The names of the copy's files, and which of them a range of offsets takes.

use std::cmp::Reverse;
use std::ops::{Range, RangeInclusive};

use crate::limits;

/// Files are merged once they are this many times as long as the first of them.
const MERGE_FACTOR: u64 = 4;

/// Everything that a query needs before it opens a file is in the file's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub offsets: Range<u64>,
    /// The least and the greatest.
    pub timestamps_ms: RangeInclusive<i64>,
    /// The offset and the time of append of its last record.
    pub last: (u64, u64),
    /// The bytes of Parquet's metadata.
    pub footer: Range<u64>,
    pub footer_checksum: u32,
    /// Stands for the rules by which records became rows.
    pub rules: u32,
}

/// Offsets, and the file that has them unless only the log does.
pub type Part = (Range<u64>, Option<File>);

impl File {
    pub fn parse(name: &str) -> Option<Self> {
        let numbers = name.strip_suffix(".parquet")?.split('_').map(|it| it.parse::<i128>().ok());
        let numbers = numbers.collect::<Option<Vec<_>>>()?;
        let [start, end, earliest, latest, last, appended_ms, footer, footer_end, checksum, rules] =
            numbers[..]
        else {
            return None;
        };
        let long = |number| u64::try_from(number).ok();
        let file = Self {
            offsets: long(start)?..long(end)?,
            timestamps_ms: earliest.try_into().ok()?..=latest.try_into().ok()?,
            last: (long(last)?, long(appended_ms)?),
            footer: long(footer)?..long(footer_end)?,
            footer_checksum: checksum.try_into().ok()?,
            rules: rules.try_into().ok()?,
        };
        (file.offsets.contains(&file.last.0) && !file.footer.is_empty()).then_some(file)
    }

    /// The nodes read the first two numbers.
    pub fn name(&self) -> String {
        let Self { offsets, timestamps_ms, last, footer, footer_checksum, rules } = self;
        let (earliest, latest) = (timestamps_ms.start(), timestamps_ms.end());
        format!(
            "{}_{}_{earliest}_{latest}_{}_{}_{}_{}_{footer_checksum}_{rules}.parquet",
            offsets.start, offsets.end, last.0, last.1, footer.start, footer.end
        )
    }
}

/// Splits `offsets`. Files may overlap, since several servers write them.
pub fn parts(files: &[File], offsets: Range<u64>) -> Vec<Part> {
    let mut files = Vec::from_iter(files);
    files.sort_by_key(|file| (file.offsets.start, Reverse(file.offsets.end), file.footer_checksum));
    let (mut parts, mut next) = (Vec::new(), offsets.start);
    for file in files {
        let own = next.max(file.offsets.start)..offsets.end.min(file.offsets.end);
        if !own.is_empty() {
            parts.extend([(next..own.start, None), (own.clone(), Some(file.clone()))]);
            next = own.end;
        }
    }
    parts.push((next..offsets.end, None));
    parts.retain(|(offsets, _)| !offsets.is_empty());
    parts
}

/// Returns the first gap of at least `length_min` offsets, and where its file begins: at the gap,
/// or at small files before it, which it then replaces.
pub fn next_file(parts: &[Part], length_min: u64) -> Option<(Range<u64>, u64)> {
    let length = |offsets: &Range<u64>| offsets.end - offsets.start;
    let at = parts.iter().position(|(it, file)| file.is_none() && length(it) >= length_min)?;
    let (gap, mut bytes) = (parts[at].0.clone(), 0);
    let small = parts[..at].iter().rev().take_while(|(_, file)| {
        bytes += file.as_ref().map_or(0, |file| file.footer.end);
        bytes <= limits::COPY_FILE_BYTES as u64 / 2
    });
    let merged = small.filter(|(it, _)| MERGE_FACTOR * length(it) <= gap.end - it.start);
    let start = merged.last().map_or(gap.start, |(offsets, _)| offsets.start);
    Some((gap, start))
}

pub fn overlap(one: &RangeInclusive<i64>, other: &RangeInclusive<i64>) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With 20 bytes for each offset.
    fn file(offsets: Range<u64>) -> File {
        let (last, footer) = ((offsets.end - 1, 5), 0..20 * (offsets.end - offsets.start));
        File { offsets, timestamps_ms: -3..=4, last, footer, footer_checksum: u32::MAX, rules: 7 }
    }

    #[test]
    fn a_name_has_all_of_a_file() {
        assert_eq!(File::parse(&file(10..20).name()), Some(file(10..20)));
        assert_eq!(File::parse(&format!("{}#1", file(10..20).name())), None);
    }

    #[test]
    fn each_offset_is_read_once() {
        let files = [file(30..40), file(0..10), file(0..20), file(15..25), file(50..90)];
        let expected = [
            (5..20, Some(file(0..20))),
            (20..25, Some(file(15..25))),
            (25..30, None),
            (30..40, Some(file(30..40))),
            (40..45, None),
        ];
        assert_eq!(parts(&files, 5..45), expected);
    }

    #[test]
    fn a_growing_partition_has_few_files_and_is_copied_few_times() {
        let (mut files, mut written, step) = (Vec::new(), 0, 5_000);
        for end in (1..=1_000).map(|it| it * step) {
            let (gap, start) = next_file(&parts(&files, 0..end), step).expect("the tail is long");
            files.retain(|file: &File| file.offsets.start < start);
            files.push(file(start..gap.end));
            written += gap.end - start;
        }
        assert!(files.len() <= 20 && written <= 6 * 1_000 * step, "{}, {written}", files.len());
        assert_eq!(next_file(&parts(&files, 0..1_001 * step - 1), step), None);
    }
}
