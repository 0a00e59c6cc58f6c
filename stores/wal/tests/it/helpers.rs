//! Shared test helpers.

use std::io;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::executor::block_on;
use openconsensus::{
    CodecError, EntryCodec, Index, Membership, PostcardCodec, RaftLogReader, RaftLogStorage,
};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_wal::inspect::{Content, Item, walk};
use openconsensus_wal::{Identity, OpenError, TornTail, WalLog, WalOptions};

use crate::disk::SimDisk;
use crate::model::{Call, Model};

pub(crate) fn identity() -> Identity {
    Identity::new("test", 1)
}

/// The options that vary between tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) segment_bytes: usize,
    /// Runs housekeeping on a background thread, as in production. Without it, the order of disk operations
    /// depends only on the calls.
    pub(crate) housekeeping_aside: bool,
}

impl From<usize> for Setting {
    fn from(segment_bytes: usize) -> Self {
        Self { segment_bytes, housekeeping_aside: false }
    }
}

/// Tiny frames and group commits, and no background housekeeping.
pub(crate) fn options(segment_bytes: usize) -> WalOptions {
    WalOptions {
        segment_bytes: segment_bytes as u64,
        segments_ready_max: 1,
        group_bytes_max: 8 << 10,
        frame_bytes_max: 2 << 10,
        spin_us_max: 0,
        housekeeping_aside: false,
        ..WalOptions::default()
    }
}

/// A codec for puts that is fast in debug builds: key length, key, value.
pub(crate) struct Raw;

impl EntryCodec<Kv> for Raw {
    const NAME: &'static str = "raw/1";

    fn encode_command(command: &Command, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let Command::Put { key, value } = command else { return Err(CodecError("only puts".into())) };
        out.push(u8::try_from(key.len()).map_err(CodecError::new)?);
        out.extend_from_slice(key.as_bytes());
        out.extend_from_slice(value);
        Ok(())
    }

    fn decode_command(bytes: Bytes) -> Result<Command, CodecError> {
        let short = || CodecError("too short".into());
        let (len, rest) = bytes.split_first().ok_or_else(short)?;
        let (key, value) = rest.split_at_checked(usize::from(*len)).ok_or_else(short)?;
        let key = std::str::from_utf8(key).map_err(CodecError::new)?.to_owned();
        Ok(Command::Put { key, value: value.to_vec() })
    }

    fn encode_membership(membership: &Membership<Kv>, out: &mut Vec<u8>) -> Result<(), CodecError> {
        <PostcardCodec as EntryCodec<Kv>>::encode_membership(membership, out)
    }

    fn decode_membership(bytes: Bytes) -> Result<Membership<Kv>, CodecError> {
        <PostcardCodec as EntryCodec<Kv>>::decode_membership(bytes)
    }

    fn encode_response(response: &Response, out: &mut Vec<u8>) -> Result<(), CodecError> {
        PostcardCodec::encode(response, out)
    }

    fn decode_response(bytes: Bytes) -> Result<Response, CodecError> {
        PostcardCodec::decode(&bytes)
    }

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        <PostcardCodec as EntryCodec<Kv>>::encode_node_id(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        <PostcardCodec as EntryCodec<Kv>>::decode_node_id(bytes)
    }
}

/// An open log and its recovered state.
pub(crate) struct Opened {
    pub(crate) log: WalLog<Kv, Raw>,
    pub(crate) found: Model,
    pub(crate) setting: Setting,
    /// The torn write that recovery dropped.
    pub(crate) torn_tail: Option<TornTail>,
}

/// Runs `work` with a one-minute timeout, so that a deadlock fails the test instead of hanging it.
pub(crate) fn within_a_minute<T: Send + 'static>(what: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = mpsc::channel();
    let thread = std::thread::spawn(move || {
        let _ = sender.send(work());
    });
    match receiver.recv_timeout(Duration::from_mins(1)) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => panic!("{what} did not finish within a minute"),
        Err(RecvTimeoutError::Disconnected) => match thread.join() {
            Err(panic) => std::panic::resume_unwind(panic),
            Ok(()) => unreachable!("the thread sends its result before it exits"),
        },
    }
}

/// Opens the log and reads all its entries.
pub(crate) fn open(disk: &SimDisk, setting: impl Into<Setting>) -> Result<Opened, OpenError> {
    let setting = setting.into();
    let Setting { segment_bytes, housekeeping_aside } = setting;
    let options = WalOptions { housekeeping_aside, ..options(segment_bytes) };
    let on = disk.clone();
    let opened = within_a_minute("opening the log", move || WalLog::open_on(on, &identity(), &options));
    let mut log: WalLog<Kv, Raw> = opened?;
    let about = |error: io::Error| OpenError::Io { file: "disk".into(), error };
    let state = block_on(log.load()).map_err(about)?;
    let range = state.purged.index + 1..Index::MAX;
    let entries = block_on(log.reader().read(range, u64::MAX)).map_err(about)?;
    assert_eq!(
        entries.last().unwrap_or(state.purged),
        state.last,
        "reader and state disagree on the last entry"
    );
    let torn_tail = log.report().torn.clone();
    Ok(Opened { log, found: Model::found(&state, entries), setting, torn_tail })
}

impl Opened {
    pub(crate) fn call(&mut self, call: &Call) -> io::Result<()> {
        execute(&mut self.log, call)
    }
}

/// Makes a call and waits for its result.
pub(crate) fn execute(log: &mut WalLog<Kv, Raw>, call: &Call) -> io::Result<()> {
    match call.clone() {
        Call::HardState(state) => block_on(log.save_hard_state(state)),
        Call::Append(entries, commit) => block_on(log.append(entries, commit)),
        Call::Truncate(from) => block_on(log.truncate(from)),
        Call::Purge(upto) => block_on(log.purge(upto)),
        Call::Reopen | Call::Remove => panic!("not a storage call"),
    }
}

/// Waits until the log ends with a mark.
pub(crate) fn wait_for_mark(disk: &SimDisk) {
    let is_marked = || {
        let mut is_marked = false;
        let visit = |item: Item<'_>| {
            if let Item::Frame(frame) = item {
                is_marked = matches!(frame.content, Some(Content::Idle | Content::Closed));
            }
            ControlFlow::Continue(())
        };
        walk(&SimDisk::with(disk.all_bytes()), visit).unwrap();
        is_marked
    };
    openconsensus_tests::eventually_blocking("the idle mark", || is_marked().ok_or(()));
}

/// Runs `calls`, and pauses the writer thread at each completion until the next call is in its queue.
pub(crate) fn block_on_without_idle_writer(mut calls: Pin<&mut dyn Future<Output = ()>>) {
    /// Each wake sends a guard, and returns once that is dropped.
    struct PausingWaker(mpsc::Sender<mpsc::Sender<()>>);

    impl Wake for PausingWaker {
        fn wake(self: Arc<Self>) {
            let (guard, dropped) = mpsc::channel();
            drop(self.0.send(guard));
            let _ = dropped.recv();
        }
    }

    let (sender, guards) = mpsc::channel();
    let waker = Waker::from(Arc::new(PausingWaker(sender)));
    let mut guard = None;
    while calls.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        drop(guard);
        guard = guards.recv().ok();
    }
}
