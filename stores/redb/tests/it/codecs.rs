//! The chosen codec is used everywhere: log, state, sessions, snapshots and tools. The test types are ones
//! that postcard cannot decode.

use std::io;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::wire::SessionCommand;
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, HardState, LogId, Membership, MessagePackCodec, Payload,
    PostcardCodec, RaftLogReader, RaftLogStorage, RaftStateMachine, SessionId, SessionWrite, Sessions,
    StoreId, TypeConfig,
};
use openconsensus_redb::{
    Application, Backup, BoxError, OpenError, Options, RedbLog, RedbStateMachine, StateTable, StoresBuilder,
    Survivor, Transaction,
};
use serde::{Deserialize, Serialize};

use crate::helpers::{files_of, identity, small_wal};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    #[default]
    Nothing,
    Number(u64),
    Text(String),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Echo;

impl TypeConfig for Echo {
    type Command = Untagged;
    type Response = Untagged;
    type NodeId = u64;
    type Node = Untagged;

    fn command_bytes(_: &Untagged) -> u64 {
        32
    }
}

impl Application<Self> for Echo {
    fn tables(&self) -> Vec<StateTable> {
        Vec::new()
    }

    fn apply(&self, _: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<Untagged>, BoxError> {
        Ok(batch.commands().map(|(_, command)| command.clone()).collect())
    }
}

fn entries() -> Entries<Echo> {
    let write = SessionWrite { session: SessionId { after: 1, random: 9 }, number: 1, oldest_open: 1 };
    let payloads = [
        Payload::Membership(Membership::of_voters([(300, Untagged::Text("a:1".into()))].into())),
        Payload::Command(Untagged::Number(5)),
        Payload::InSession(Box::new(SessionCommand { write, command: Untagged::Text("once".into()) })),
    ];
    (1..)
        .zip(payloads)
        .map(|(index, payload)| Entry::new(LogId::new(1, index), payload))
        .collect::<Vec<_>>()
        .into()
}

fn assert_everything_survives<L: RaftLogStorage<Echo>>(
    open: impl Fn(&Path) -> (L, RedbStateMachine<Echo, Echo>),
) {
    let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (mut log, mut state) = open(dir.path());
    assert!(log.command_guard().is_some());
    let hard_state = HardState {
        term: 1,
        voted_for: Some(300),
        commit: 0,
        store: StoreId::new(u128::MAX),
        ..HardState::default()
    };
    block_on(log.save_hard_state(hard_state)).unwrap();
    block_on(log.append(entries(), 0)).unwrap();
    let batch = ApplyBatch::in_sessions(&AppliedState::default(), entries(), &mut Sessions::default());
    let applied = batch.applied_state().clone();
    assert_eq!(block_on(state.apply(batch)).unwrap().len(), 2);
    let meta = block_on(state.build_snapshot()).unwrap();
    drop((log, state));

    let survivor = Survivor::<Echo>::look_with_codec(dir.path(), MessagePackCodec).unwrap();
    assert!(survivor.log_lost.is_none() && survivor.log.last == meta.last, "{survivor:?}");
    let (mut log, reopened) = open(dir.path());
    assert_eq!(block_on(log.load()).unwrap().hard_state, hard_state);
    assert_eq!(block_on(log.reader().read(1..4, u64::MAX)).unwrap(), entries());
    let file = dir.path().join("snapshots/00000001-at-3.snapshot");
    let backup = Backup::open_with_codec(file, MessagePackCodec).unwrap();
    let (_, mut restored) = open(other.path());
    block_on(restored.install_snapshot(backup.snapshot().unwrap())).unwrap();
    for mut state in [reopened, restored] {
        assert_eq!(state.reader().view().unwrap().applied_state().unwrap(), applied);
        assert_eq!(block_on(state.current_snapshot()).unwrap().unwrap().meta, meta);
        assert_eq!(block_on(state.sessions()).unwrap().unwrap(), sessions());
    }
}

/// The sessions after [`entries`].
fn sessions() -> Sessions<Echo> {
    let batch = ApplyBatch::in_sessions(&AppliedState::default(), entries(), &mut Sessions::default());
    let rows = batch.session_rows::<MessagePackCodec>(&[Untagged::Nothing, Untagged::Text("once".into())]);
    Sessions::load::<MessagePackCodec>(
        rows.unwrap().into_iter().map(|row| Ok((row.key, row.value.unwrap().into()))),
    )
    .unwrap()
}

fn open_redb(dir: &Path) -> Result<(RedbLog<Echo>, RedbStateMachine<Echo, Echo>), OpenError> {
    StoresBuilder::with_codec(dir, &identity(), MessagePackCodec).open_in_redb(Echo)
}

#[test]
fn untagged_types_survive_with_the_redb_log() {
    assert_everything_survives(|dir| open_redb(dir).unwrap());
}

#[test]
fn untagged_types_survive_with_the_write_ahead_log() {
    let (wal, options) = (small_wal(), Options::default());
    assert_everything_survives(|dir| {
        StoresBuilder::with_codec(dir, &identity(), MessagePackCodec)
            .wal(wal.clone())
            .options(options.clone())
            .open(Echo)
            .unwrap()
    });
}

#[test]
fn codec_mismatch_error_names_both_codecs() {
    let root = tempfile::tempdir().unwrap();
    let [msgpack, postcard] = ["a", "b"].map(|name| root.path().join(name));
    let open_postcard = |dir| StoresBuilder::with_codec(dir, &identity(), PostcardCodec).open_in_redb(Echo);
    let (mut sender, mut receiver) = (open_redb(&msgpack).unwrap().1, open_postcard(&postcard).unwrap().1);
    block_on(sender.build_snapshot()).unwrap();
    let installed =
        block_on(receiver.install_snapshot(block_on(sender.current_snapshot()).unwrap().unwrap()));
    drop((sender, receiver));
    let before = files_of(root.path());
    for error in [
        installed.unwrap_err(),
        open_postcard(&msgpack).unwrap_err().into(),
        open_redb(&postcard).unwrap_err().into(),
        RedbLog::<Echo>::open_with_codec(
            msgpack.join("log.redb"),
            &identity(),
            PostcardCodec,
            &Options::default(),
        )
        .unwrap_err()
        .into(),
        Survivor::<Echo>::look_with_codec(&msgpack, PostcardCodec).unwrap_err().into(),
        Backup::<Echo>::open_with_codec(msgpack.join("snapshots/00000001-at-0.snapshot"), PostcardCodec)
            .unwrap_err(),
    ] {
        let text = error.to_string();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{text}");
        assert!(text.contains("msgpack/1") && text.contains("postcard/2"), "{text}");
        assert!(text.contains("with the codec that wrote it") && !text.contains("version"), "{text}");
    }
    assert!(files_of(root.path()) == before);
}
