//! Many groups in one log: whatever happens to one, or to the machine, each finds what is its own.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::pin::pin;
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
use crate::helpers::{Raw, identity, make, options, within_a_minute};
use crate::model::{Call, History, Model, command};
use crate::workload::Workload;

const SEGMENT_BYTES: usize = 65_536;
/// The first of them purges nothing: without moves it would keep all segments.
const GROUPS: u64 = 4;

/// The log of a host that is open, with all its groups, and what was found in them.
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
    let left = host.log.groups();
    for number in 1..=GROUPS {
        let mut group = block_on(host.log.group(number)).map_err(|error| error.to_string())?;
        let state = block_on(group.load()).map_err(|error| error.to_string())?;
        let all = block_on(group.reader().read(state.purged.index + 1..Index::MAX, u64::MAX));
        let found = Model::found(&state, all.map_err(|error| format!("group {number}: {error}"))?);
        if !left.contains(&number) && found != Model::default() {
            return Err(format!("group {number} is not among {left:?}, and has {found}"));
        }
        host.groups.insert(number, group);
        host.found.insert(number, found);
    }
    Ok(host)
}

/// What was done to all groups.
struct Run {
    histories: BTreeMap<u64, History>,
    /// The group of each call, in order.
    order: Vec<u64>,
}

impl Run {
    /// Fails unless `found` is what a crash may leave after `acknowledged` calls, of `made`.
    fn check(&self, acknowledged: usize, made: usize, found: &BTreeMap<u64, Model>) -> Result<(), String> {
        for (group, history) in &self.histories {
            let of_group = |calls: usize| self.order[..calls].iter().filter(|other| *other == group).count();
            history
                .check(of_group(acknowledged), of_group(made.min(self.order.len())), &found[group])
                .map_err(|error| format!("group {group}:\n{error}"))?;
        }
        Ok(())
    }
}

/// The next call to a group.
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

/// Makes so many calls to groups that chance chooses.
fn use_groups(disk: &SimDisk, mut host: Host, seed: u64, calls: usize) -> Result<Run, String> {
    let mut random = Rng::with_seed(seed);
    let histories = host.found.iter().map(|(group, found)| (*group, History::new(found.clone()))).collect();
    let mut run = Run { histories, order: Vec::new() };
    let workload = |group, term| Workload::behind(seed << 8 | group, SEGMENT_BYTES.into(), term);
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
                host = open(disk).map_err(|error| format!("opening it again: {error}"))?;
                run.check(number + 1, number + 1, &host.found)
                    .map_err(|error| format!("opened again:\n{error}"))?;
            }
            Call::Remove => {
                host.groups.remove(&group);
                let removed = block_on(host.log.remove(group));
                removed.map_err(|error| format!("call {number}, remove group {group}: {error}"))?;
                // What was removed must not be taken for what comes later.
                workloads.insert(group, workload(group, workloads[&group].term() + 1));
                host.groups.insert(group, block_on(host.log.group(group)).unwrap());
            }
            _ => {
                let log = host.groups.get_mut(&group).unwrap();
                make(log, &call)
                    .map_err(|error| format!("call {number} to group {group}, {call}: {error}"))?;
            }
        }
        disk.mark(number + 1, number + 1);
    }
    Ok(run)
}

/// How many frames of moved entries there are.
fn moved(disk: &SimDisk) -> usize {
    let mut moved = 0;
    let visit = |item: Item<'_>| {
        if let Item::Frame(frame) = item {
            moved += usize::from(matches!(frame.content, Some(Content::Entries { is_moved: true, .. })));
        }
        ControlFlow::Continue(())
    };
    walk(disk, visit).unwrap();
    moved
}

fn crash_at(point: &CrashPoint, run: &Run, random: &mut Rng) -> Result<(), String> {
    for survival in Survival::some(point, 3, random) {
        let about = |error: String| format!("{survival:?}:\n{error}");
        let disk = point.survive(survival);
        let host = open(&disk).map_err(|error| about(format!("it does not open: {error}")))?;
        run.check(point.acknowledged, point.made, &host.found).map_err(about)?;
        // Some are used further, and found once more.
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
fn a_crash_at_any_operation_leaves_each_group_what_is_its_own() {
    let (mut runs, mut with_moves) = (0, 0);
    for_seeds("groups::a_crash_at_any_operation", 0..4, |seed| {
        let mut random = Rng::with_seed(seed);
        let disk = SimDisk::default();
        disk.record();
        let host = open(&disk)?;
        let run = use_groups(&disk, host, seed, 80)?;
        let points = disk.take_points();
        runs += 1;
        with_moves += usize::from(0 < moved(&disk));
        for (number, point) in points.iter().enumerate() {
            crash_at(point, &run, &mut random)
                .map_err(|error| format!("a crash after operation {number} ({}), {error}", point.what))?;
        }
        Ok(())
    });
    println!("{runs} runs, {with_moves} with entries that were moved");
    assert!(runs < 4 || 0 < with_moves, "no entry was ever moved");
}

fn entries(range: std::ops::Range<Index>, bytes: usize) -> Entries<Kv> {
    let entry = |index| {
        let log_id = LogId::new(1, index);
        Entry::new(log_id, command(log_id, bytes))
    };
    range.map(entry).collect::<Vec<_>>().into()
}

/// One group of many was down for a week, and the log of the host grew until the disk was full.
#[test]
fn a_group_that_lags_for_ever_keeps_no_more_than_its_own() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    let mut lagging = block_on(log.group(1)).unwrap();
    block_on(lagging.append(entries(1..21, 1000), 0)).unwrap();
    let mut busy = block_on(log.group(2)).unwrap();
    for index in 1..400 {
        block_on(busy.append(entries(index..index + 1, 10_000), 0)).unwrap();
        block_on(busy.purge(LogId::new(1, index))).unwrap();
        let segments = disk.names().len();
        assert!(segments < 20, "after {index} entries there are {segments} files");
    }
    let found = block_on(lagging.reader().read(1..Index::MAX, u64::MAX)).unwrap();
    assert_eq!(found, entries(1..21, 1000));
    drop((lagging, busy, log));
    let host = open(&disk).unwrap();
    assert_eq!(host.found[&1].entries, entries(1..21, 1000));
    assert_eq!(host.found[&2].purged, LogId::new(1, 399));
}

/// Entries that cannot be read any more concern the group that needs them. They must not end the log of all others.
#[test]
fn an_old_segment_that_cannot_be_read_stays_and_the_others_write_on() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    let [mut lagging, mut busy] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
    block_on(lagging.append(entries(1..21, 1000), 0)).unwrap();
    disk.break_reads_after(0);
    for index in 1..100 {
        block_on(busy.append(entries(index..index + 1, 10_000), 0)).unwrap();
        block_on(busy.purge(LogId::new(1, index))).unwrap();
    }
    assert!(disk.names().contains(&"00000000000000000001.segment".into()), "its entries are nowhere else");
    block_on(lagging.append(entries(21..22, 1000), 0)).unwrap();
}

/// To move entries takes room before it gives any. On a full disk that ended the log, although there was room for what clients wrote.
#[test]
fn on_a_full_disk_nothing_is_moved_that_needs_more_room() {
    for before in 1..40 {
        let disk = SimDisk::default();
        let log = open_log(&disk).unwrap();
        let [mut lagging, mut busy] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
        block_on(lagging.append(entries(1..51, 1000), 0)).unwrap();
        // Five of these leave space in a segment for the small entries, also if no spare segment is ready.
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

/// Each group writes much once, and then needs its last entry only. All that they had written counted as needed, so the log stayed long.
#[test]
fn what_groups_have_purged_does_not_count_as_needed() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    for number in 1..40 {
        let mut group = block_on(log.group(number)).unwrap();
        block_on(group.append(entries(1..51, 1000), 0)).unwrap();
        block_on(group.purge(LogId::new(1, 49))).unwrap();
    }
    let mut busy = block_on(log.group(40)).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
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

/// What a group has queued when it is dropped is written. If it is removed right behind that, all goes in one write, and nothing is left.
#[test]
fn a_group_that_is_removed_while_it_is_written_is_gone() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    let [mut first, mut second] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
    disk.hold_syncs(true);
    let state = HardState { term: 3, ..HardState::default() };
    drop(first.save_hard_state(state));
    assert!(disk.wait_for_held_sync(|| false), "the first write is under way");
    // Both of these wait for it.
    drop(second.save_hard_state(state));
    drop(second);
    let mut removed = pin!(log.remove(2));
    assert!(removed.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    disk.hold_syncs(false);
    block_on(removed).unwrap();
    assert_eq!(log.groups(), [1]);
    drop(first);
    let left = SimDisk::with(disk.all_bytes());
    assert_eq!(open_log(&left).unwrap().groups(), [1]);
}

/// A host has thousands of groups: the mistake of one must not end the others.
#[test]
fn a_group_that_breaks_the_contract_ends_alone_and_can_be_opened_again() {
    let log = open_log(&SimDisk::default()).unwrap();
    let [mut good, mut bad] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
    block_on(bad.append(entries(1..3, 10), 0)).unwrap();
    let error = block_on(bad.append(entries(4..5, 10), 0)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains("entry 4(t1) cannot be appended after entry 2(t1)"), "{error}");
    let again = block_on(bad.append(entries(3..4, 10), 0)).unwrap_err();
    assert_eq!(again.to_string(), error.to_string(), "it has been told to stop");
    block_on(good.append(entries(1..2, 10), 0)).unwrap();
    drop(bad);
    let mut bad = block_on(log.group(2)).unwrap();
    assert_eq!(bad.opened_state().last, LogId::new(1, 2));
    block_on(bad.append(entries(3..4, 10), 0)).unwrap();
}

#[test]
fn a_group_is_open_once_and_is_removed_only_when_it_is_not() {
    let log = open_log(&SimDisk::default()).unwrap();
    let mut group = block_on(log.group(5)).unwrap();
    assert!(log.groups().is_empty(), "nothing is stored of it yet");
    block_on(group.append(entries(1..3, 10), 0)).unwrap();
    for refused in [block_on(log.group(5)).map(drop), block_on(log.remove(5))] {
        let error = refused.unwrap_err();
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
fn after_an_error_of_the_disk_no_group_writes_and_none_can_be_opened() {
    let disk = SimDisk::default();
    let log = open_log(&disk).unwrap();
    let [mut first, mut second] = [1, 2].map(|number| block_on(log.group(number)).unwrap());
    disk.break_after(0);
    let error = block_on(first.append(entries(1..2, 10), 0)).unwrap_err().to_string();
    assert_eq!(block_on(second.append(entries(1..2, 10), 0)).unwrap_err().to_string(), error);
    assert_eq!(block_on(log.group(3)).unwrap_err().to_string(), error);
    assert_eq!(block_on(log.remove(4)).unwrap_err().to_string(), error);
}
