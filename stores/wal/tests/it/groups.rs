//! Many groups in one `HostLog`: isolation, crash recovery and relocation.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures::executor::block_on;
use openconsensus::{Entries, Entry, HardState, Index, LogId, RaftLogReader, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_wal::inspect::{Content, Item, walk};
use openconsensus_wal::{HostLog, OpenError, WalLog};

use crate::disk::{CrashPoint, SimDisk, Survival};
use crate::explore::for_seeds;
use crate::helpers::{Raw, block_on_without_idle_writer, execute, identity, options, within_a_minute};
use crate::model::{Call, History, Model, command};
use crate::workload::Workload;

const SEGMENT_BYTES: usize = 65_536;
/// Group 1 never purges, so without relocation it would pin every segment.
const GROUPS: u64 = 4;

/// An open `HostLog` with all its groups, and their recovered states.
struct Host {
    log: HostLog<Kv, Raw>,
    groups: BTreeMap<u64, WalLog<Kv, Raw>>,
    found: BTreeMap<u64, Model>,
}

fn open_log(disk: &SimDisk) -> Result<HostLog<Kv, Raw>, OpenError> {
    let disk = disk.clone();
    within_a_minute("opening the log", move || HostLog::open_on(disk, &identity(), &options(SEGMENT_BYTES)))
}

fn open(disk: &SimDisk) -> Result<Host, String> {
    let log = open_log(disk).map_err(|error| error.to_string())?;
    let mut host = Host { log, groups: BTreeMap::new(), found: BTreeMap::new() };
    let stored = host.log.groups();
    for number in 1..=GROUPS {
        let mut group = block_on(host.log.group(number)).map_err(|error| error.to_string())?;
        let state = block_on(group.load()).map_err(|error| error.to_string())?;
        let all = block_on(group.reader().read(state.purged.index + 1..Index::MAX, u64::MAX));
        let found = Model::found(&state, all.map_err(|error| format!("group {number}: {error}"))?);
        if !stored.contains(&number) && found != Model::default() {
            return Err(format!("group {number} is not among {stored:?}, and has {found}"));
        }
        host.groups.insert(number, group);
        host.found.insert(number, found);
    }
    Ok(host)
}

/// The calls made to all groups.
struct Run {
    histories: BTreeMap<u64, History>,
    /// The group of each call, in order.
    order: Vec<u64>,
}

impl Run {
    /// Checks that `found` is a valid recovery after `issued` calls, of which `acknowledged` had completed.
    fn check(&self, acknowledged: usize, issued: usize, found: &BTreeMap<u64, Model>) -> Result<(), String> {
        for (group, history) in &self.histories {
            let of_group = |calls: usize| self.order[..calls].iter().filter(|other| *other == group).count();
            history
                .check(of_group(acknowledged), of_group(issued.min(self.order.len())), &found[group])
                .map_err(|error| format!("group {group}:\n{error}"))?;
        }
        Ok(())
    }
}

/// Picks the next call for `group`.
fn next_call(group: u64, workload: &mut Workload, model: &Model, random: &mut Rng) -> Call {
    if group != 1 && model.purged.index < model.last().index && random.u8(0..3) == 0 {
        return Call::Purge(model.last());
    }
    loop {
        match workload.next(model) {
            Call::Purge(_) if group == 1 => {}
            Call::Reopen if random.bool() => return Call::Remove,
            call => return call,
        }
    }
}

/// Makes `calls` calls to random groups.
fn use_groups(disk: &SimDisk, mut host: Host, seed: u64, calls: usize) -> Result<Run, String> {
    let mut random = Rng::with_seed(seed);
    let histories = host.found.iter().map(|(group, found)| (*group, History::new(found.clone()))).collect();
    let mut run = Run { histories, order: Vec::new() };
    let workload = |group, term| Workload::resume(seed << 8 | group, SEGMENT_BYTES.into(), term);
    let mut workloads: BTreeMap<_, _> = (1..=GROUPS).map(|group| (group, workload(group, 1000))).collect();
    for number in 0..calls {
        let group = random.u64(1..=GROUPS);
        let history = run.histories.get_mut(&group).unwrap();
        let call = next_call(group, workloads.get_mut(&group).unwrap(), history.last(), &mut random);
        history.push(call.clone());
        run.order.push(group);
        disk.mark(number, number + 1);
        match call {
            Call::Reopen => {
                drop(host);
                host = open(disk).map_err(|error| format!("reopening: {error}"))?;
                run.check(number + 1, number + 1, &host.found)
                    .map_err(|error| format!("after reopening:\n{error}"))?;
            }
            Call::Remove => {
                host.groups.remove(&group);
                let removed = block_on(host.log.remove(group));
                removed.map_err(|error| format!("call {number}, remove group {group}: {error}"))?;
                // Use a new term, so that removed entries cannot be mistaken for new ones.
                workloads.insert(group, workload(group, workloads[&group].term() + 1));
                host.groups.insert(group, block_on(host.log.group(group)).unwrap());
            }
            _ => {
                let log = host.groups.get_mut(&group).unwrap();
                execute(log, &call)
                    .map_err(|error| format!("call {number} to group {group}, {call}: {error}"))?;
            }
        }
        disk.mark(number + 1, number + 1);
    }
    Ok(run)
}

/// The number of frames with relocated entries.
fn relocated_frames(disk: &SimDisk) -> usize {
    let mut relocated_frames = 0;
    let visit = |item: Item<'_>| {
        if let Item::Frame(frame) = item {
            relocated_frames +=
                usize::from(matches!(frame.content, Some(Content::Entries { is_moved: true, .. })));
        }
        ControlFlow::Continue(())
    };
    walk(disk, visit).unwrap();
    relocated_frames
}

fn crash_at(point: &CrashPoint, run: &Run, random: &mut Rng) -> Result<(), String> {
    for survival in Survival::sample(point, 3, random) {
        let about = |error: String| format!("{survival:?}:\n{error}");
        let disk = point.survive(survival);
        let host = open(&disk).map_err(|error| about(format!("recovery failed: {error}")))?;
        run.check(point.acknowledged, point.issued, &host.found).map_err(about)?;
        // Sometimes continue on the recovered disk, and crash again.
        if random.u8(0..20) == 0 {
            let later = use_groups(&disk, host, random.u64(..) >> 8, 8).map_err(about)?;
            let host = open(&disk.point().survive(Survival::Nothing)).map_err(about)?;
            later.check(8, 8, &host.found).map_err(about)?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs a long run"]
fn any_crash_keeps_each_groups_writes() {
    let (mut runs, mut with_relocations) = (0, 0);
    for_seeds("groups::any_crash_keeps_each_groups_writes", 0..4, |seed| {
        let mut random = Rng::with_seed(seed);
        let disk = SimDisk::default();
        disk.record();
        let host = open(&disk)?;
        let run = use_groups(&disk, host, seed, 80)?;
        let points = disk.take_points();
        runs += 1;
        with_relocations += usize::from(0 < relocated_frames(&disk));
        for (number, point) in points.iter().enumerate() {
            crash_at(point, &run, &mut random)
                .map_err(|error| format!("a crash after operation {number} ({}), {error}", point.what))?;
        }
        Ok(())
    });
    println!("{runs} runs, {with_relocations} with relocations");
    assert!(runs < 4 || 0 < with_relocations, "no entry was ever relocated");
}

fn entries(range: std::ops::Range<Index>, bytes: usize) -> Entries<Kv> {
    let entry = |index| {
        let log_id = LogId::new(1, index);
        Entry::new(log_id, command(log_id, bytes))
    };
    range.map(entry).collect::<Vec<_>>().into()
}

/// Without relocation, one group that never purges would make the log grow until the disk is full.
#[test]
fn lagging_group_does_not_pin_segments() {
    write_beside_lagging_group(|writes| block_on(writes));
}

/// Such a writer leaves housekeeping no time to prepare a spare segment, which relocation needs.
#[test]
fn lagging_group_does_not_pin_segments_of_a_writer_that_is_never_idle() {
    write_beside_lagging_group(block_on_without_idle_writer);
}

fn write_beside_lagging_group(run: fn(Pin<&mut dyn Future<Output = ()>>)) {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    let mut lagging = block_on(log.group(1)).unwrap();
    block_on(lagging.append(entries(1..21, 1000), 0)).unwrap();
    let mut busy = block_on(log.group(2)).unwrap();
    run(pin!(async {
        for index in 1..400 {
            busy.append(entries(index..index + 1, 10_000), 0).await.unwrap();
            busy.purge(LogId::new(1, index)).await.unwrap();
            let segments = disk.names().len();
            assert!(segments < 20, "after {index} entries there are {segments} files");
        }
    }));
    let found = block_on(lagging.reader().read(1..Index::MAX, u64::MAX)).unwrap();
    assert_eq!(found, entries(1..21, 1000));
    drop((lagging, busy, log));
    let host = open(&disk).unwrap();
    assert_eq!(host.found[&1].entries, entries(1..21, 1000));
    assert_eq!(host.found[&2].purged, LogId::new(1, 399));
}

/// Unreadable entries affect only their own group.
#[test]
fn unreadable_segment_is_kept_and_writes_continue() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    let [mut lagging, mut busy] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
    block_on(lagging.append(entries(1..21, 1000), 0)).unwrap();
    disk.break_reads_after(0);
    for index in 1..100 {
        block_on(busy.append(entries(index..index + 1, 10_000), 0)).unwrap();
        block_on(busy.purge(LogId::new(1, index))).unwrap();
    }
    assert!(
        disk.names().contains(&"00000000000000000001.segment".into()),
        "the only copy of the entries must be kept"
    );
    block_on(lagging.append(entries(21..22, 1000), 0)).unwrap();
}

/// Relocation uses space before it frees any, so on a full disk it must not take the space that writes still
/// have.
#[test]
fn relocation_pauses_on_a_full_disk() {
    for before in 1..40 {
        let disk = SimDisk::default();
        let log = open_log(&disk).unwrap();
        let [mut lagging, mut busy] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
        block_on(lagging.append(entries(1..51, 1000), 0)).unwrap();
        // Five of these fill a segment, and leave space for the small entries even if there is no spare.
        for index in 1..=before {
            block_on(busy.append(entries(index..index + 1, 10_000), 0)).unwrap();
            block_on(busy.purge(LogId::new(1, index))).unwrap();
        }
        disk.leave_space(0);
        for index in before + 1..before + 21 {
            let written = block_on(busy.append(entries(index..index + 1, 10), 0));
            written.unwrap_or_else(|error| panic!("{before} entries before, then entry {index}: {error}"));
        }
    }
}

/// Each group purges all but the last entry of a large append. If the whole append still counted as live,
/// relocation would never start.
#[test]
fn purged_entries_do_not_count_as_live() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    for number in 1..40 {
        let mut group = block_on(log.group(number)).unwrap();
        block_on(group.append(entries(1..51, 1000), 0)).unwrap();
        block_on(group.purge(LogId::new(1, 49))).unwrap();
    }
    let mut busy = block_on(log.group(40)).unwrap();
    let deadline = Instant::now() + Duration::from_mins(1);
    for index in 1.. {
        let segments = disk.names().len();
        if segments < 10 {
            break;
        }
        assert!(Instant::now() < deadline, "there are still {segments} files");
        block_on(busy.append(entries(index..index + 1, 10), 0)).unwrap();
    }
    for number in 1..40 {
        let mut reader = block_on(log.group(number)).unwrap().reader();
        assert_eq!(block_on(reader.read(50..Index::MAX, u64::MAX)).unwrap(), entries(50..51, 1000));
    }
}

/// A dropped group's queued write and its removal reach the writer in one batch. The removal must also delete
/// that write.
#[test]
fn removal_deletes_queued_writes() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    let [mut first, mut second] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
    disk.hold_syncs(true);
    let state = HardState { term: 3, ..HardState::default() };
    drop(first.save_hard_state(state));
    assert!(disk.wait_for_held_sync(|| false), "the first write is in flight");
    // The next two requests wait for that write.
    drop(second.save_hard_state(state));
    drop(second);
    let mut removed = pin!(log.remove(2));
    assert!(removed.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    disk.hold_syncs(false);
    block_on(removed).unwrap();
    assert_eq!(log.groups(), [1]);
    drop(first);
    let stored = SimDisk::with(disk.all_bytes());
    assert_eq!(open_log(&stored).unwrap().groups(), [1]);
}

/// A bug in one group must not stop the thousands of others on its host.
#[test]
fn contract_violation_fails_only_its_group() {
    let log = open_log(&SimDisk::default()).unwrap();
    let [mut good, mut bad] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
    block_on(bad.append(entries(1..3, 10), 0)).unwrap();
    let error = block_on(bad.append(entries(4..5, 10), 0)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains("entry 4(t1) cannot be appended after entry 2(t1)"), "{error}");
    let again = block_on(bad.append(entries(3..4, 10), 0)).unwrap_err();
    assert_eq!(again.to_string(), error.to_string(), "the error is sticky");
    block_on(good.append(entries(1..2, 10), 0)).unwrap();
    drop(bad);
    let mut bad = block_on(log.group(2)).unwrap();
    assert_eq!(bad.opened_state().last, LogId::new(1, 2));
    block_on(bad.append(entries(3..4, 10), 0)).unwrap();
}

#[test]
fn open_group_cannot_be_reopened_or_removed() {
    let log = open_log(&SimDisk::default()).unwrap();
    let mut group = block_on(log.group(5)).unwrap();
    assert!(log.groups().is_empty(), "the group has no data yet");
    block_on(group.append(entries(1..3, 10), 0)).unwrap();
    for rejected in [block_on(log.group(5)).map(drop), block_on(log.remove(5))] {
        let error = rejected.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ResourceBusy);
        assert!(error.to_string().ends_with("group 5 is open already"), "{error}");
    }
    let mut reader = group.reader();
    drop(group);
    block_on(log.remove(5)).unwrap();
    block_on(log.remove(5)).unwrap();
    assert_eq!((log.groups(), block_on(reader.read(1..9, u64::MAX)).unwrap()), (vec![], Entries::empty()));
    let group = block_on(log.group(5)).unwrap();
    assert_eq!(group.opened_state().last, LogId::ZERO);
}

#[test]
fn disk_error_fails_all_groups() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    let [mut first, mut second] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
    disk.break_after(0);
    let error = block_on(first.append(entries(1..2, 10), 0)).unwrap_err().to_string();
    assert_eq!(block_on(second.append(entries(1..2, 10), 0)).unwrap_err().to_string(), error);
    assert_eq!(block_on(log.group(3)).unwrap_err().to_string(), error);
    assert_eq!(block_on(log.remove(4)).unwrap_err().to_string(), error);
}
