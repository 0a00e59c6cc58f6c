//! Damage at rest: what was synced is changed, lost or replaced by something older.
//!
//! A log must not open with anything else than what was stored. Only the last write of a log that was being written when its
//! process was killed may be taken for one that was torn, and be cut off.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use fastrand::Rng;
use futures::executor::block_on;
use openconsensus::{Entry, LogId, RaftLogStorage};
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

/// A log that was used for a while, and what is in it.
struct Stored {
    end: End,
    files: Files,
    /// What it held before `earlier`, and behind it.
    before: History,
    history: History,
    frames: Vec<Frame>,
    /// An earlier state of the same log.
    earlier: Files,
}

/// How the process ended that used a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Closed,
    /// It was killed when it had not written for a while.
    Idle,
    /// It was killed right behind a write.
    Killed,
}

impl End {
    const ALL: [Self; 3] = [Self::Closed, Self::Idle, Self::Killed];
}

fn stored(seed: u64, end: End) -> Result<Stored, String> {
    let disk = SimDisk::default();
    disk.number_logs_from(seed);
    let mut workload = Workload::new(seed, SEGMENT_BYTES);
    let opened = open(&disk, SEGMENT_BYTES).map_err(|error| error.to_string())?;
    let (before, opened) = make_calls_and_keep(&disk, opened, &mut workload, 12)?;
    let earlier = disk.all_bytes();
    drop(opened);
    let setting = Setting { segment_bytes: SEGMENT_BYTES, housekeeping_aside: end == End::Idle };
    let opened = open(&disk, setting).map_err(|error| error.to_string())?;
    let (history, opened) = make_calls_and_keep(&disk, opened, &mut workload, 25)?;
    if end == End::Idle {
        wait_for_mark(&disk);
    }
    let killed = disk.all_bytes();
    drop(opened);
    let mut files = if end == End::Closed { disk.all_bytes() } else { killed };
    // A segment that is being made is none yet.
    files.retain(|name, _| name.ends_with(".segment"));
    let frames = frames(&files).map_err(|error| error.to_string())?;
    Ok(Stored { end, files, before, history, frames, earlier })
}

/// A frame, and where it is.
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

/// Where damage is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Region {
    /// The first bytes of a segment that has frames.
    Header,
    /// A frame that others say was synced before them.
    Synced,
    /// A frame behind which nothing says that it was synced.
    Last,
    /// Behind the last frame, and files that hold none.
    Unused,
}

impl Stored {
    /// What was at `offset` of the file, `len` bytes long: the part of it for which damage is worst.
    fn region(&self, file: &str, offset: usize, len: usize) -> Region {
        let is_in_use = self.frames.iter().any(|frame| frame.file == file);
        if !is_in_use {
            return Region::Unused;
        }
        if offset < HEADER_BYTES {
            return Region::Header;
        }
        let is_hit = |frame: &&Frame| frame.file == file && offset < frame.end && frame.start < offset + len;
        let (hit, rest): (Vec<_>, Vec<_>) = self.frames.iter().partition(is_hit);
        let Some(first) = hit.iter().min_by_key(|frame| frame.sequence) else { return Region::Unused };
        let synced = rest.iter().map(|frame| frame.synced).max().unwrap_or(0);
        if first.sequence <= synced { Region::Synced } else { Region::Last }
    }

    /// Whether anything is left of the last write of the damaged log that shows that there was one.
    fn is_seen(&self, damaged: &Files) -> bool {
        let all = frames(damaged).expect("a simulated disk can be read");
        let last = self.frames.iter().map(|frame| frame.synced).max().unwrap_or(0);
        let end = all.iter().take_while(|frame| frame.sequence <= last).last();
        all.iter().any(|frame| last < frame.sequence && end.is_none_or(|end| end.end != frame.start))
    }
}

/// What became of damaged logs, by where the damage was.
#[derive(Debug, Default)]
struct Outcomes {
    refused: BTreeMap<Region, usize>,
    cut: BTreeMap<Region, usize>,
    harmless: BTreeMap<Region, usize>,
}

impl Outcomes {
    /// Opens the damaged log and notes what comes of it. Fails where it had no right to.
    fn note(&mut self, stored: &Stored, region: Region, damaged: Files) -> Result<(), String> {
        let disk = SimDisk::with(damaged.clone());
        let verdict = verify(&disk);
        let opened = open(&disk, SEGMENT_BYTES);
        let (opened, verified) = match (opened, verdict) {
            (Err(error), Err(verdict)) => {
                let (text, verdict) = (error.to_string(), verdict.to_string());
                if text != verdict {
                    return Err(format!("it was refused: {text}\nand looked at:  {verdict}"));
                }
                if !text.contains(".segment") || !text.contains("offset") && !text.contains("file") {
                    return Err(format!("the error names no place: {text}"));
                }
                if !["replace the node", "give the path", "the version of the program"]
                    .iter()
                    .any(|help| text.contains(help))
                {
                    return Err(format!("the error does not say what to do: {text}"));
                }
                if disk.all_bytes() != damaged {
                    return Err(format!("it was refused, and files were changed: {text}"));
                }
                *self.refused.entry(region).or_default() += 1;
                return Ok(());
            }
            (Ok(opened), Ok(verified)) => (opened, verified.ok_or("no log was found by those who look")?),
            (Ok(_), Err(verdict)) => return Err(format!("it opened, but whoever looks finds: {verdict}")),
            (Err(error), Ok(_)) => return Err(format!("it does not open, but looks whole: {error}")),
        };
        if verified.is_torn != opened.cut.is_some() {
            return Err("whoever looks at it sees another end".into());
        }
        let lost = stored.history.last().differs(&opened.found);
        let Some(lost) = lost else {
            *self.harmless.entry(region).or_default() += 1;
            return match region {
                Region::Header => Err("a damaged header was not noticed".into()),
                Region::Synced | Region::Last | Region::Unused => Ok(()),
            };
        };
        stored.history.check_any(&opened.found)?;
        if stored.end != End::Killed {
            return Err(format!("what was acknowledged was cut off ({:?}): {lost}", stored.end));
        }
        if opened.cut.is_none() && stored.is_seen(&damaged) {
            return Err(format!("the end was cut off without a word: {lost}"));
        }
        *self.cut.entry(region).or_default() += 1;
        match region {
            Region::Last => Ok(()),
            Region::Header | Region::Synced | Region::Unused => {
                Err(format!("what was synced was cut off: {lost}"))
            }
        }
    }
}

/// Damages `len` bytes of a file at `offset`.
fn damage(
    stored: &Stored,
    outcomes: &mut Outcomes,
    (file, offset, len): (&str, usize, usize),
    change: impl FnOnce(&mut [u8]),
) -> Result<(), String> {
    let mut files = stored.files.clone();
    let bytes = files.get_mut(file).expect("the file is there");
    let end = (offset + len).min(bytes.len());
    let before = bytes[offset..end].to_vec();
    change(&mut bytes[offset..end]);
    if before == bytes[offset..end] {
        return Ok(());
    }
    // What is written with the value that it had is not damaged.
    let first = (offset..end).find(|at| before[at - offset] != bytes[*at]).expect("it was changed");
    let last = (offset..end).rfind(|at| before[at - offset] != bytes[*at]).expect("it was changed");
    let region = stored.region(file, first, last + 1 - first);
    outcomes
        .note(stored, region, files)
        .map_err(|error| format!("bytes {first} to {last} of {file} ({region:?}):\n{error}"))
}

#[test]
fn a_bit_that_flips_anywhere_is_noticed_where_it_counts() {
    let mut outcomes = Outcomes::default();
    for_seeds("damage::a_bit_that_flips", 0..1, |seed| {
        for end in End::ALL {
            let stored = stored(seed, end)?;
            let mut random = Rng::with_seed(seed);
            let mut places = Vec::new();
            for (name, bytes) in &stored.files {
                // All kinds of places of a header, and some of what is not used.
                places.extend((0..64).map(|at| (name.as_str(), at)));
                places.extend((0..10).map(|_| (name.as_str(), random.usize(64..bytes.len().max(65)))));
            }
            for (number, frame) in stored.frames.iter().enumerate() {
                let Frame { file, start, end, .. } = frame;
                // Every byte of some heads, and some of all.
                let step = if number % 16 == 0 { 1 } else { 11 };
                places.extend((0..40).step_by(step).map(|at| (file.as_str(), start + at)));
                places.extend((0..3).map(|_| (file.as_str(), random.usize(*start..*end))));
                // The end of the body, and what fills it up.
                places.extend((0..9).map(|at| (file.as_str(), end - 1 - at)));
            }
            for (file, at) in places {
                if at < stored.files[file].len() {
                    let bit = 1 << random.u8(0..8);
                    damage(&stored, &mut outcomes, (file, at, 1), |bytes| bytes[0] ^= bit)?;
                }
            }
        }
        Ok(())
    });
    println!("{outcomes:?}");
    assert!(outcomes.refused[&Region::Header] > 0 && outcomes.refused[&Region::Synced] > 0);
}

#[test]
fn a_bit_that_flips_anywhere_in_a_short_log_is_noticed_where_it_counts() {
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
    let stored = Stored { end: End::Killed, earlier: files.clone(), files, before, history, frames };
    for at in HEADER_BYTES..end {
        let bit = 1 << (at % 8);
        damage(&stored, &mut outcomes, (&file, at, 1), |bytes| bytes[0] ^= bit).unwrap();
    }
    assert!(outcomes.refused[&Region::Synced] > 300, "{outcomes:?}");
}

/// The last 4 KiB of a log that had been closed came back as zeros: five acknowledged entries, a purge and the vote were gone, and
/// nothing was said. The frame that proved the end stood in the page that was lost.
#[test]
fn a_sector_or_page_that_is_lost_old_or_of_another_place_is_noticed_where_it_counts() {
    let mut outcomes = Outcomes::default();
    for_seeds("damage::a_sector_or_page", 0..2, |seed| {
        for end in End::ALL {
            let stored = stored(seed, end)?;
            let mut random = Rng::with_seed(seed);
            let last = |file: &str| {
                stored.frames.iter().filter(|frame| frame.file == file).map(|frame| frame.end).max()
            };
            let unit = if seed.is_multiple_of(2) { SECTOR } else { PAGE };
            for (name, bytes) in &stored.files {
                let used = last(name).unwrap_or(HEADER_BYTES);
                for at in (0..used).step_by(unit) {
                    let place = (name.as_str(), at, unit);
                    damage(&stored, &mut outcomes, place, |part| part.fill(0))?;
                    if let Some(earlier) = stored.earlier.get(name) {
                        damage(&stored, &mut outcomes, place, |part| {
                            let from = earlier.get(at..at + part.len()).unwrap_or_default();
                            part[..from.len()].copy_from_slice(from);
                        })?;
                    }
                    let other = unit * random.usize(0..bytes.len() / unit);
                    damage(&stored, &mut outcomes, place, |part| {
                        let from = &bytes[other..(other + part.len()).min(bytes.len())];
                        part[..from.len()].copy_from_slice(from);
                    })?;
                }
            }
        }
        Ok(())
    });
    println!("{outcomes:?}");
    assert!(outcomes.refused[&Region::Header] > 0 && outcomes.refused[&Region::Synced] > 0);
}

#[test]
fn a_segment_that_is_missing_short_old_or_of_another_log_is_noticed() {
    for_seeds("damage::a_segment_that_is_missing", 0..4, |seed| {
        let stored = stored(seed, End::Killed)?;
        let other = self::stored(seed + 100, End::Killed)?;
        let in_use = |name: &String| stored.frames.iter().any(|frame| frame.file == *name);
        let used: Vec<_> = stored.files.keys().filter(|name| in_use(name)).cloned().collect();
        for name in &used {
            let mut cases: Vec<(&str, Files)> = Vec::new();
            let mut without = stored.files.clone();
            without.remove(name);
            cases.push(("missing", without));
            for len in [0, 100, HEADER_BYTES, HEADER_BYTES + 1] {
                let mut short = stored.files.clone();
                short.get_mut(name).expect("it is there").truncate(len);
                cases.push(("short", short));
            }
            for (what, files) in [("earlier", &stored.earlier), ("of another log", &other.files)] {
                // The only segment, with nothing that stands ready behind it, is the whole log: another log, be it an older one of the
                // same node, is as good as this one.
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
                cases.push(("the same as another", double));
            }
            for (what, files) in cases {
                let about = |error: String| format!("{name} is {what}:\n{error}");
                if let Ok(opened) = open(&SimDisk::with(files), SEGMENT_BYTES) {
                    let found = &opened.found;
                    // One that nobody needs any more is as good as removed. Lost with its name, the last one may never have been
                    // begun, as far as anybody can tell.
                    let is_last = used.last() == Some(name);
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
fn what_is_no_segment_is_left_alone_or_refused() {
    let stored = stored(1, End::Closed).unwrap();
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
    assert!(open(&SimDisk::with(files), SEGMENT_BYTES).is_err(), "a segment that is none");
}

/// A process was killed behind a write, and a byte of that write changed later. It was cut off like a torn one; but of a torn one a
/// part is missing, and in a segment that was made of zeros that can be seen.
#[test]
fn a_last_write_of_which_nothing_is_missing_is_damaged_and_not_torn() {
    let disk = SimDisk::default();
    let mut opened = open(&disk, SEGMENT_BYTES).unwrap();
    for index in 1..3 {
        let log_id = LogId::new(1, index);
        let entry = Entry::new(log_id, command(log_id, 1500));
        block_on(opened.log.append(vec![entry].into(), 0)).unwrap();
    }
    let files = disk.all_bytes();
    let last = frames(&files).unwrap().pop().unwrap();
    let damaged = |place: std::ops::Range<usize>, change: fn(&mut u8)| {
        let mut files = files.clone();
        files.get_mut(&last.file).unwrap()[place].iter_mut().for_each(change);
        open(&SimDisk::with(files), SEGMENT_BYTES)
    };
    let error = damaged(last.start + 700..last.start + 701, |byte| *byte ^= 1).map(|_| ()).unwrap_err();
    assert!(
        error.to_string().contains(&format!("the frame at offset {} is complete", last.start)),
        "{error}"
    );
    // A sector that is still zero.
    let sector = (last.start + 600).next_multiple_of(SECTOR);
    let torn = damaged(sector..sector + SECTOR, |byte| *byte = 0).unwrap();
    assert_eq!((torn.found.last(), torn.cut.unwrap().offset), (LogId::new(1, 1), last.start as u64));
}
