//! Corruption of durable data: bytes are flipped, zeroed, misplaced or replaced by older ones.
//!
//! The log must either fail to open or return exactly what was stored. There is one exception: if the process
//! was killed before it wrote a mark, its last write may be mistaken for a torn write and dropped.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use fastrand::Rng;
use futures::executor::block_on;
use openconsensus::{Entry, LogId, Payload, RaftLogStorage};
use openconsensus_memstore::kv::Command;
use openconsensus_wal::inspect::{Item, verify, walk};

use crate::disk::{SECTOR, SimDisk};
use crate::explore::{for_seeds, make_calls_and_keep};
use crate::helpers::{Setting, open, wait_for_mark};
use crate::model::{History, command};
use crate::workload::Workload;

const SEGMENT_BYTES: usize = 65_536;
const HEADER_BYTES: usize = 4096;
const PAGE: usize = 4096;

type Files = BTreeMap<String, Vec<u8>>;

/// The files of a used log, and their expected contents.
struct Stored {
    end: Shutdown,
    files: Files,
    /// The calls before `earlier` was captured. `history` has those after it.
    before: History,
    history: History,
    frames: Vec<Frame>,
    /// An older copy of the same log.
    earlier: Files,
}

/// How the process that wrote the log ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    Closed,
    /// Killed after it wrote an idle mark.
    Idle,
    /// Killed immediately after a write.
    Killed,
}

impl Shutdown {
    const ALL: [Self; 3] = [Self::Closed, Self::Idle, Self::Killed];
}

fn stored(seed: u64, end: Shutdown) -> Result<Stored, String> {
    let disk = SimDisk::default();
    disk.number_logs_from(seed);
    let mut workload = Workload::new(seed, SEGMENT_BYTES);
    let opened = open(&disk, SEGMENT_BYTES).map_err(|error| error.to_string())?;
    let (before, opened) = make_calls_and_keep(&disk, opened, &mut workload, 12)?;
    let earlier = disk.all_bytes();
    drop(opened);
    let setting = Setting { segment_bytes: SEGMENT_BYTES, housekeeping_aside: end == Shutdown::Idle };
    let opened = open(&disk, setting).map_err(|error| error.to_string())?;
    let (history, opened) = make_calls_and_keep(&disk, opened, &mut workload, 25)?;
    if end == Shutdown::Idle {
        wait_for_mark(&disk);
    }
    let killed = disk.all_bytes();
    drop(opened);
    let mut files = if end == Shutdown::Closed { disk.all_bytes() } else { killed };
    // Skip temporary files.
    files.retain(|name, _| name.ends_with(".segment"));
    let frames = frames(&files).map_err(|error| error.to_string())?;
    Ok(Stored { end, files, before, history, frames, earlier })
}

/// A frame and its location.
struct Frame {
    file: String,
    start: usize,
    end: usize,
    sequence: u64,
    synced: u64,
}

fn frames(files: &Files) -> std::io::Result<Vec<Frame>> {
    let mut frames = Vec::new();
    let mut name = String::new();
    walk(&SimDisk::with(files.clone()), |item| {
        match item {
            Item::Segment { file, .. } => name = file.file_name().unwrap().to_str().unwrap().to_owned(),
            Item::Frame(frame) => {
                let start = frame.offset as usize;
                let end = start + frame.bytes as usize;
                let (sequence, synced) = (frame.sequence, frame.synced);
                frames.push(Frame { file: name.clone(), start, end, sequence, synced });
            }
            _ => {}
        }
        ControlFlow::Continue(())
    })?;
    Ok(frames)
}

/// The part of the log that a corruption hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Region {
    /// The header of a segment in use.
    Header,
    /// A frame that an intact later frame proves durable.
    Synced,
    /// A frame that no intact frame proves durable.
    Last,
    /// The space after the last frame, or a spare segment.
    Unused,
}

impl Stored {
    /// The most critical region that `len` bytes at `offset` of `file` overlap.
    fn region(&self, file: &str, offset: usize, len: usize) -> Region {
        let is_in_use = self.frames.iter().any(|frame| frame.file == file);
        if !is_in_use {
            return Region::Unused;
        }
        if offset < HEADER_BYTES {
            return Region::Header;
        }
        let is_hit = |frame: &&Frame| frame.file == file && offset < frame.end && frame.start < offset + len;
        let (hit, intact): (Vec<_>, Vec<_>) = self.frames.iter().partition(is_hit);
        let Some(first) = hit.iter().min_by_key(|frame| frame.sequence) else { return Region::Unused };
        let synced = intact.iter().map(|frame| frame.synced).max().unwrap_or(0);
        if first.sequence <= synced { Region::Synced } else { Region::Last }
    }

    /// Whether `corrupted` still has a frame of the last write after a gap, so that recovery must report a
    /// torn write.
    fn has_visible_torn_write(&self, corrupted: &Files) -> bool {
        let all = frames(corrupted).expect("a simulated disk can be read");
        let last = self.frames.iter().map(|frame| frame.synced).max().unwrap_or(0);
        let end = all.iter().take_while(|frame| frame.sequence <= last).last();
        all.iter().any(|frame| last < frame.sequence && end.is_none_or(|end| end.end != frame.start))
    }
}

/// Counts the outcomes of opening corrupt logs, by region.
#[derive(Debug, Default)]
struct Outcomes {
    rejected: BTreeMap<Region, usize>,
    dropped: BTreeMap<Region, usize>,
    harmless: BTreeMap<Region, usize>,
}

impl Outcomes {
    /// Opens and verifies the corrupt log, and records the outcome. Fails if that outcome is not allowed for
    /// `region`.
    fn record(&mut self, stored: &Stored, region: Region, corrupted: Files) -> Result<(), String> {
        let disk = SimDisk::with(corrupted.clone());
        let verdict = verify(&disk);
        let opened = open(&disk, SEGMENT_BYTES);
        let (opened, verified) = match (opened, verdict) {
            (Err(error), Err(verdict)) => {
                let (text, verdict) = (error.to_string(), verdict.to_string());
                if text != verdict {
                    return Err(format!("open failed with:   {text}\nverify failed with: {verdict}"));
                }
                if !text.contains(".segment") || !text.contains("offset") && !text.contains("file") {
                    return Err(format!("the error names no location: {text}"));
                }
                if !["replace the node", "give the path", "the version of the program"]
                    .iter()
                    .any(|help| text.contains(help))
                {
                    return Err(format!("the error does not say what to do: {text}"));
                }
                if disk.all_bytes() != corrupted {
                    return Err(format!("a failed open changed the files: {text}"));
                }
                *self.rejected.entry(region).or_default() += 1;
                return Ok(());
            }
            (Ok(opened), Ok(verified)) => (opened, verified.ok_or("verify found no log")?),
            (Ok(_), Err(verdict)) => return Err(format!("open succeeded, but verify failed: {verdict}")),
            (Err(error), Ok(_)) => return Err(format!("verify succeeded, but open failed: {error}")),
        };
        if verified.is_torn != opened.torn_tail.is_some() {
            return Err("verify and open disagree on whether the tail is torn".into());
        }
        let lost = stored.history.last().differs(&opened.found);
        let Some(lost) = lost else {
            *self.harmless.entry(region).or_default() += 1;
            return match region {
                Region::Header => Err("a corrupt header was not detected".into()),
                Region::Synced | Region::Last | Region::Unused => Ok(()),
            };
        };
        stored.history.check_any(&opened.found)?;
        if stored.end != Shutdown::Killed {
            return Err(format!("acknowledged writes were dropped ({:?}): {lost}", stored.end));
        }
        if opened.torn_tail.is_none() && stored.has_visible_torn_write(&corrupted) {
            return Err(format!("the tail was dropped without a report: {lost}"));
        }
        *self.dropped.entry(region).or_default() += 1;
        match region {
            Region::Last => Ok(()),
            Region::Header | Region::Synced | Region::Unused => {
                Err(format!("frames that are proven durable were dropped: {lost}"))
            }
        }
    }
}

/// Applies `change` to `len` bytes at `offset` of `file`, and checks the outcome.
fn corrupt(
    stored: &Stored,
    outcomes: &mut Outcomes,
    (file, offset, len): (&str, usize, usize),
    change: impl FnOnce(&mut [u8]),
) -> Result<(), String> {
    let mut files = stored.files.clone();
    let bytes = files.get_mut(file).expect("the file exists");
    let end = (offset + len).min(bytes.len());
    let before = bytes[offset..end].to_vec();
    change(&mut bytes[offset..end]);
    if before == bytes[offset..end] {
        return Ok(());
    }
    // Only the bytes that changed count as corrupt.
    let first = (offset..end).find(|at| before[at - offset] != bytes[*at]).expect("it was changed");
    let last = (offset..end).rfind(|at| before[at - offset] != bytes[*at]).expect("it was changed");
    let region = stored.region(file, first, last + 1 - first);
    outcomes
        .record(stored, region, files)
        .map_err(|error| format!("bytes {first} to {last} of {file} ({region:?}):\n{error}"))
}

#[test]
fn detects_bit_flips() {
    let mut outcomes = Outcomes::default();
    for_seeds("corruption::detects_bit_flips", 0..1, |seed| {
        for end in Shutdown::ALL {
            let stored = stored(seed, end)?;
            let mut random = Rng::with_seed(seed);
            let mut offsets = Vec::new();
            for (name, bytes) in &stored.files {
                // Every header field, and a sample of the other bytes.
                offsets.extend((0..64).map(|at| (name.as_str(), at)));
                offsets.extend((0..10).map(|_| (name.as_str(), random.usize(64..bytes.len().max(65)))));
            }
            for (number, frame) in stored.frames.iter().enumerate() {
                let Frame { file, start, end, .. } = frame;
                // Every byte of some frame headers, and a sample from all others.
                let step = if number % 16 == 0 { 1 } else { 11 };
                offsets.extend((0..40).step_by(step).map(|at| (file.as_str(), start + at)));
                offsets.extend((0..3).map(|_| (file.as_str(), random.usize(*start..*end))));
                // The end of the body, and the padding.
                offsets.extend((0..9).map(|at| (file.as_str(), end - 1 - at)));
            }
            for (file, at) in offsets {
                if at < stored.files[file].len() {
                    let bit = 1 << random.u8(0..8);
                    corrupt(&stored, &mut outcomes, (file, at, 1), |bytes| bytes[0] ^= bit)?;
                }
            }
        }
        Ok(())
    });
    println!("{outcomes:?}");
    assert!(outcomes.rejected[&Region::Header] > 0 && outcomes.rejected[&Region::Synced] > 0);
}

#[test]
fn detects_a_flip_in_every_byte_of_a_short_log() {
    let mut outcomes = Outcomes::default();
    let disk = SimDisk::default();
    let mut workload = Workload::new(3, SEGMENT_BYTES);
    let opened = open(&disk, SEGMENT_BYTES).unwrap();
    let (history, opened) = make_calls_and_keep(&disk, opened, &mut workload, 4).unwrap();
    let files = disk.all_bytes();
    drop(opened);
    let frames = frames(&files).unwrap();
    let end = frames.iter().map(|frame| frame.end).max().unwrap().min(HEADER_BYTES + 800);
    let file = frames[0].file.clone();
    let before = History::new(history.state(0).clone());
    let stored = Stored { end: Shutdown::Killed, earlier: files.clone(), files, before, history, frames };
    for at in HEADER_BYTES..end {
        let bit = 1 << (at % 8);
        corrupt(&stored, &mut outcomes, (&file, at, 1), |bytes| bytes[0] ^= bit).unwrap();
    }
    assert!(outcomes.rejected[&Region::Synced] > 300, "{outcomes:?}");
}

/// Includes the loss of the last page of a closed log, which is detectable only because the mark is in a page
/// of its own.
#[test]
fn detects_lost_stale_or_misplaced_sectors() {
    let mut outcomes = Outcomes::default();
    for_seeds("corruption::detects_lost_stale_or_misplaced_sectors", 0..2, |seed| {
        for end in Shutdown::ALL {
            let stored = stored(seed, end)?;
            let mut random = Rng::with_seed(seed);
            let last = |file: &str| {
                stored.frames.iter().filter(|frame| frame.file == file).map(|frame| frame.end).max()
            };
            let unit = if seed.is_multiple_of(2) { SECTOR } else { PAGE };
            for (name, bytes) in &stored.files {
                let used = last(name).unwrap_or(HEADER_BYTES);
                for at in (0..used).step_by(unit) {
                    let range = (name.as_str(), at, unit);
                    corrupt(&stored, &mut outcomes, range, |part| part.fill(0))?;
                    if let Some(earlier) = stored.earlier.get(name) {
                        corrupt(&stored, &mut outcomes, range, |part| {
                            let from = earlier.get(at..at + part.len()).unwrap_or_default();
                            part[..from.len()].copy_from_slice(from);
                        })?;
                    }
                    let other = unit * random.usize(0..bytes.len() / unit);
                    corrupt(&stored, &mut outcomes, range, |part| {
                        let from = &bytes[other..(other + part.len()).min(bytes.len())];
                        part[..from.len()].copy_from_slice(from);
                    })?;
                }
            }
        }
        Ok(())
    });
    println!("{outcomes:?}");
    assert!(outcomes.rejected[&Region::Header] > 0 && outcomes.rejected[&Region::Synced] > 0);
}

#[test]
fn detects_missing_truncated_or_replaced_segments() {
    for_seeds("corruption::detects_missing_truncated_or_replaced_segments", 0..4, |seed| {
        let stored = stored(seed, Shutdown::Killed)?;
        let other = self::stored(seed + 100, Shutdown::Killed)?;
        let in_use = |name: &String| stored.frames.iter().any(|frame| frame.file == *name);
        let used: Vec<_> = stored.files.keys().filter(|name| in_use(name)).cloned().collect();
        for name in &used {
            let mut cases: Vec<(&str, Files)> = Vec::new();
            let mut without = stored.files.clone();
            without.remove(name);
            cases.push(("missing", without));
            for len in [0, 100, HEADER_BYTES, HEADER_BYTES + 1] {
                let mut short = stored.files.clone();
                short.get_mut(name).expect("the file exists").truncate(len);
                cases.push(("short", short));
            }
            for (what, files) in [("earlier", &stored.earlier), ("of another log", &other.files)] {
                // If there is only one file, replacing it replaces the whole log, and nothing is left to
                // compare it with.
                if stored.files.len() == 1 {
                    continue;
                }
                if let Some(bytes) = files.get(name).filter(|bytes| **bytes != stored.files[name]) {
                    let mut old = stored.files.clone();
                    old.insert(name.clone(), bytes.clone());
                    cases.push((what, old));
                }
            }
            for twin in used.iter().filter(|twin| *twin != name) {
                let mut double = stored.files.clone();
                double.insert(name.clone(), stored.files[twin].clone());
                cases.push(("a copy of another segment", double));
            }
            for (what, files) in cases {
                let about = |error: String| format!("{name} is {what}:\n{error}");
                if let Ok(opened) = open(&SimDisk::with(files), SEGMENT_BYTES) {
                    let found = &opened.found;
                    // Losing a segment without live entries is harmless. An earlier copy of the last segment
                    // is undetectable, because the log then is what it was at that time. So is the loss of
                    // the only file.
                    let is_last = used.last() == Some(name) && (what == "earlier" || stored.files.len() == 1);
                    match stored.history.last().differs(found) {
                        None => {}
                        Some(lost) if !is_last => return Err(about(format!("it opened: {found} ({lost})"))),
                        Some(_) if stored.before.check_any(found).is_ok() => {}
                        Some(_) => stored.history.check_any(found).map_err(about)?,
                    }
                }
            }
        }
        Ok(())
    });
}

#[test]
fn foreign_files_are_ignored_or_rejected() {
    let stored = stored(1, Shutdown::Closed).unwrap();
    for (name, bytes) in [("notes.txt", b"hello".to_vec()), ("00000000000000000001.segment.bak", vec![0; 10])]
    {
        let mut files = stored.files.clone();
        files.insert(name.into(), bytes.clone());
        let disk = SimDisk::with(files);
        let Ok(opened) = open(&disk, SEGMENT_BYTES) else { continue };
        assert_eq!(stored.history.last().differs(&opened.found), None, "{name}");
        assert_eq!(disk.bytes(name), bytes);
    }
    let mut files = stored.files.clone();
    files.insert("09999999999999999999.segment".into(), b"hello".to_vec());
    assert!(
        open(&SimDisk::with(files), SEGMENT_BYTES).is_err(),
        "a foreign file with a segment's name must be rejected"
    );
}

/// In a zero-filled segment, a torn frame has unwritten zeros. A last frame that has none and fails its
/// checksum is corrupt, even without a mark.
#[test]
fn complete_last_frame_with_wrong_checksum_is_corrupt() {
    let disk = SimDisk::default();
    let mut opened = open(&disk, SEGMENT_BYTES).unwrap();
    for index in 1..3 {
        let log_id = LogId::new(1, index);
        let entry = Entry::new(log_id, command(log_id, 1500));
        block_on(opened.log.append(vec![entry].into(), 0)).unwrap();
    }
    let files = disk.all_bytes();
    let last = frames(&files).unwrap().pop().unwrap();
    let corrupted = |range: std::ops::Range<usize>, change: fn(&mut u8)| {
        let mut files = files.clone();
        files.get_mut(&last.file).unwrap()[range].iter_mut().for_each(change);
        open(&SimDisk::with(files), SEGMENT_BYTES)
    };
    let error = corrupted(last.start + 700..last.start + 701, |byte| *byte ^= 1).map(|_| ()).unwrap_err();
    assert!(
        error.to_string().contains(&format!("the frame at offset {} is complete", last.start)),
        "{error}"
    );
    // With a zeroed sector, the same frame looks torn.
    let sector = (last.start + 600).next_multiple_of(SECTOR);
    let torn = corrupted(sector..sector + SECTOR, |byte| *byte = 0).unwrap();
    assert_eq!((torn.found.last(), torn.torn_tail.unwrap().offset), (LogId::new(1, 1), last.start as u64));
}

/// Without a mark after it, a corrupt last write is dropped as torn.
#[test]
fn frame_that_almost_fills_a_segment_is_followed_by_a_mark() {
    for value_bytes in (SEGMENT_BYTES - HEADER_BYTES - 2 * PAGE..SEGMENT_BYTES).step_by(248) {
        let disk = SimDisk::default();
        let mut opened = open(&disk, SEGMENT_BYTES).unwrap();
        let log_id = LogId::new(1, 1);
        let put = Command::Put { key: "k".into(), value: vec![1; value_bytes] };
        block_on(opened.log.append(vec![Entry::new(log_id, Payload::Command(put))].into(), 0)).unwrap();
        drop(opened);
        let mut files = disk.all_bytes();
        assert_eq!(open(&SimDisk::with(files.clone()), SEGMENT_BYTES).unwrap().found.last(), log_id);
        let segment = files.values_mut().find(|bytes| bytes.get(4 * PAGE) == Some(&1)).unwrap();
        segment[4 * PAGE..4 * PAGE + SECTOR].fill(0);
        let reopened = open(&SimDisk::with(files), SEGMENT_BYTES);
        assert!(reopened.is_err(), "a corrupt entry of {value_bytes} bytes was dropped as torn");
    }
}
