//! A sample of every command and protocol message. Fields have distinct values, so that swapping two changes
//! the bytes.

use openconsensus::{Config, Groups, LogTime, PostcardCodec, Raft, RaftLogStorage, TokioRuntime};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork};

use super::Golden;
use crate::Shard;
use crate::command::{Answer, Command, Refused};
use crate::directory::{self, Directory, HostInfo, Placed};
use crate::order::Order;
use crate::protocol::{Failure, Invalid, Map, Reply, Report, Request, Wish};
use crate::region::Region;
use crate::scheduler::Condition;
use crate::store::{Contents, Replica, Row};
use crate::transaction::{Outcome, Refusal, Write};
use crate::versions::Locked;

fn region() -> Region {
    Region { id: 301, start: b"m".into(), end: b"t".into(), next: Some(302), version: 303, is_closed: true }
}

fn placed() -> Placed {
    Placed { region: region(), replicas: [(2001, true), (2002, false)].into(), members_at: 304 }
}

fn host() -> HostInfo {
    HostInfo { address: "host:1".into(), zone: "zone".into(), leaves: true }
}

fn locked() -> Locked {
    Locked { key: b"k".into(), start: 305, primary: b"p".into() }
}

fn condition() -> Condition {
    Condition {
        leader: 2001,
        term: 306,
        bytes: 307,
        has_one_key: true,
        load: 308,
        hot: Some(b"h".into()),
        lagging: [2002].into(),
        silent: [2003].into(),
        old_lock: Some(309),
    }
}

pub(super) fn directory_commands() -> [directory::Command; 4] {
    use directory::Command::{Host, Ids, Region, Times};
    [Host(310, host()), Region(placed()), Ids(311), Times(312)]
}

fn directory() -> Directory {
    let mut directory = Directory::default();
    for command in directory_commands() {
        directory.apply(LogTime::from_millis(313), &command);
    }
    directory
}

fn rows() -> Vec<Row> {
    vec![
        Row::Version(b"m".into(), 314, vec![1, 255]),
        Row::Lock(b"n".into(), vec![2]),
        Row::Mark(b"o".into(), 315),
    ]
}

pub(super) fn contents() -> Box<Contents> {
    let replica = Replica {
        id: 2001,
        region: region(),
        space: 316,
        bytes: 317,
        collected: 318,
        since: 319,
        is_new: true,
    };
    Box::new(Contents { replica, directory: Some(Box::new(directory())), rows: rows() })
}

fn commands() -> Vec<Command> {
    let writes = || {
        vec![Write { key: b"a".into(), value: Some(vec![0, 255]) }, Write { key: b"b".into(), value: None }]
    };
    let replicas = [(2001, 3001)].into();
    vec![
        Command::Write {
            writer: u64::MAX,
            after: 201,
            is_transaction: true,
            commit: 202,
            term: 203,
            writes: writes(),
        },
        Command::Lock { start: 201, primary: b"p".into(), writes: writes() },
        Command::Commit { start: 201, commit: 202, keys: vec![b"k".into()] },
        Command::GiveUp { start: 201, keys: vec![b"k".into()] },
        Command::LookAt { start: 201, primary: b"p".into() },
        Command::Collect { before: 201 },
        Command::Begin(region()),
        Command::Split { version: 201, key: b"k".into(), bytes: 202, group: 203, replicas, leader: 2001 },
        Command::Close { bytes_max: 201 },
        Command::Join { now: 201, right: contents() },
        Command::Directory(directory::Command::Ids(201)),
        Command::Restoring { key: b"k".into(), is_restoring: true },
    ]
}

#[test]
fn logged_commands_keep_their_bytes() {
    let mut golden = Golden::default();
    golden.variants("Command", &commands());
    golden.variants("directory::Command", &directory_commands());
    golden.variants("Row", &rows());
    golden.assert_matches("commands");
}

#[test]
fn requests_keep_their_bytes() {
    let report = Report {
        host: 201,
        info: host(),
        regions: vec![(placed(), condition())],
        are_all: true,
        lost: vec![202],
        doubtful: vec![(203, region(), 204)],
        time: 205,
    };
    let requests = [
        Request::Get { region: 201, key: b"k".into(), at: 202 },
        Request::Scan { region: 201, from: b"f".into(), to: b"t".into(), at: 202, limit: 203 },
        Request::Change { region: 201, command: Command::Collect { before: 202 } },
        Request::Close(201),
        Request::Locate(b"k".into()),
        Request::Map,
        Request::Time,
        Request::Report(report),
        Request::Why(201),
        Request::Wish(Wish::Balance),
        Request::Restore { region: 201, command: Command::Collect { before: 202 } },
    ];
    let wishes = [
        Wish::Split(b"k".into()),
        Wish::Merge(201),
        Wish::Lead(201, 202),
        Wish::Move(201, 202, 203),
        Wish::Leave(201, true),
        Wish::Balance,
    ];
    let mut golden = Golden::default();
    golden.variants("Request", &requests);
    golden.variants("Wish", &wishes);
    golden.assert_matches("requests");
}

#[test]
fn responses_keep_their_bytes() {
    use directory::Answer::{Done, Ids, Old, Times};
    let (conditions, orders) = ([(201, condition())].into(), [(202, "order".into())].into());
    let replies = [
        Reply::Value(Some(vec![0, 255]), 201),
        Reply::Pairs(vec![(b"a".into(), Ok(vec![0, 255])), (b"k".into(), Err(locked()))], region()),
        Reply::Changed(Answer::Done),
        Reply::Closed(contents()),
        Reply::Located(region(), vec!["host:1".into()]),
        Reply::Map(Box::new(Map { directory: directory(), conditions, orders })),
        Reply::Time(201),
        Reply::Orders {
            orders: vec![(201, Order::Lead(202))],
            directory: vec!["host:1".into()],
            wants_all: true,
            over: vec![(203, 204)],
            time: 205,
            collect_before: 206,
        },
        Reply::Reason("reason".into()),
        Reply::Done,
    ];
    let answers = [
        Answer::Done,
        Answer::Written(201),
        Answer::Became(Outcome::GivenUp),
        Answer::Collected(201),
        Answer::Split(Region::of_all_keys(1), region()),
        Answer::Directory(Done),
        Answer::Region(region()),
    ];
    let orders = [
        Order::Add(201, "host:1".into()),
        Order::Remove(201),
        Order::Replace(201, 202, "host:1".into()),
        Order::Lead(201),
        Order::Merge(201, vec!["host:1".into()]),
        Order::Split { version: 201, key: Some(b"k".into()), group: 202, number: 203 },
    ];
    let mut golden = Golden::default();
    golden.variants("Result", &[Ok(Reply::Done), Err(Failure::NotHere)]);
    golden.variants("Reply", &replies);
    golden.variants("Answer", &answers);
    golden.variants("directory::Answer", &[Done, Old(placed()), Ids(201), Times(201)]);
    golden.variants("Outcome", &[Outcome::Committed(201), Outcome::GivenUp, Outcome::Open { left_ms: 201 }]);
    golden.variants("Order", &orders);
    golden.assert_matches("responses");
}

#[test]
fn errors_keep_their_bytes() {
    let failures = [
        Failure::NotLeader(Some("host:1".into())),
        Failure::NotHere,
        Failure::Refused(Refused::OldTerm),
        Failure::Locked(locked()),
        Failure::Unknown,
        Failure::Unavailable("reason".into()),
        Failure::Invalid(Invalid::TooOldToCommit),
    ];
    let refused = [
        Refused::Transaction(Refusal::GivenUp),
        Refused::OtherRegion(region()),
        Refused::OldTerm,
        Refused::MembersChange,
        Refused::CannotClose,
        Refused::OtherGroup,
    ];
    let refusals = [
        Refusal::Locked(locked()),
        Refusal::Conflict { key: b"k".into(), commit: 201 },
        Refusal::GivenUp,
        Refusal::Committed(201),
        Refusal::NotLocked(b"k".into()),
    ];
    let mut golden = Golden::default();
    golden.variants("Failure", &failures);
    let reason = || "reason".to_owned();
    let invalid =
        [Invalid::TooOldToCommit, Invalid::Other(reason()), Invalid::DiskFull(reason()), Invalid::Restoring];
    golden.variants("Invalid", &invalid);
    golden.variants("Refused", &refused);
    golden.variants("Refusal", &refusals);
    golden.assert_matches("errors");
}

#[tokio::test]
async fn host_log_command_guard_accepts_every_command() {
    let dir = tempfile::tempdir().unwrap();
    let (log, machine) = crate::data_dir::open(dir.path(), 1, 1, 0).unwrap().0.open(7, 2001).await.unwrap();
    assert!(log.command_guard().is_some());
    let network = GrpcNetwork::<Shard, PostcardCodec>::new(GrpcConfig::new("shards"), 1).unwrap();
    let raft = Raft::start(2001, Config::default(), TokioRuntime, network, log, machine).await.unwrap();
    raft.skip_start_wait();
    raft.initialize([(2001, String::new())].into()).await.unwrap();
    for command in commands().into_iter().chain(directory_commands().map(Command::Directory)) {
        // The region may reject the command, but only after it was committed.
        let _response = raft.write(command).await.unwrap();
    }
    raft.shutdown().await;
}
