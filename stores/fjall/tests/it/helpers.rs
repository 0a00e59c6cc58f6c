//! A key-value test application, and helpers to inspect, copy and corrupt its files.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use futures::executor::block_on;
use openconsensus::{
    ApplyBatch, Entries, Entry, LogId, Payload, PostcardCodec, RaftStateMachine, TypeConfig,
};
use openconsensus_fjall::{
    Application, BoxError, FjallStateMachine, Identity, OpenError, Options, Table, Tables, Transaction,
};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_tests::directory::{self, Image};
use tempfile::TempDir;

pub(crate) const PAIRS: Table = Table::new("pairs");

/// Puts and deletes, and responds with the previous value.
pub(crate) struct Pairs;

pub(crate) type Machine = FjallStateMachine<Kv, Pairs>;
pub(crate) type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

impl Application<Kv> for Pairs {
    fn tables(&self) -> Vec<Table> {
        vec![PAIRS]
    }

    fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        batch.commands().map(|(_, command)| execute(transaction, command)).collect()
    }
}

fn execute(transaction: &mut Transaction<'_>, command: &Command) -> Result<Response, BoxError> {
    let (key, value) = match command {
        Command::Put { key, value } => (key, Some(value)),
        Command::Delete { key } => (key, None),
        Command::CompareAndSet { key, value, .. } => (key, value.as_ref()),
        Command::Batch(commands) => {
            commands.iter().try_for_each(|command| execute(transaction, command).map(drop))?;
            return Ok(Response::Batch(commands.len() as u64));
        }
    };
    let previous = transaction.get(PAIRS, key)?.map(|value| value.to_vec());
    match value {
        Some(value) => transaction.insert(PAIRS, key, value)?,
        None => transaction.remove(PAIRS, key)?,
    }
    Ok(Response::Previous(previous))
}

/// An application on [`PAIRS`] whose `apply` is a closure. Each command gets an empty response.
pub(crate) struct Script<F>(pub(crate) F);

impl<F: Fn(&mut Transaction<'_>) -> Result<(), BoxError> + Send + 'static> Application<Kv> for Script<F> {
    fn tables(&self) -> Vec<Table> {
        vec![PAIRS]
    }

    fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        self.0(transaction)?;
        Ok(vec![Response::Previous(None); batch.commands_len()])
    }
}

pub(crate) fn identity() -> Identity {
    Identity::new("test", 1)
}

pub(crate) fn directory() -> TempDir {
    tempfile::tempdir().unwrap()
}

pub(crate) fn options(write_buffer_bytes: u64) -> Options {
    let mut options = Options::default();
    options.write_buffer_bytes = write_buffer_bytes;
    options.wal.segment_bytes = 64 << 10;
    options
}

pub(crate) fn open_as<A: Application<Kv>>(
    dir: &Path,
    application: A,
    options: &Options,
) -> Result<FjallStateMachine<Kv, A>, OpenError> {
    FjallStateMachine::open(
        dir.join("state.fjall"),
        dir.join("snapshots"),
        &identity(),
        application,
        PostcardCodec,
        options,
    )
}

pub(crate) fn open(dir: &Path) -> Result<Machine, OpenError> {
    open_as(dir, Pairs, &Options::default())
}

pub(crate) fn put(key: impl ToString, value: impl Into<Vec<u8>>) -> Command {
    Command::Put { key: key.to_string(), value: value.into() }
}

/// One put of a 100-byte value for each key in `numbers`.
pub(crate) fn puts(numbers: std::ops::Range<u32>) -> impl Iterator<Item = Command> {
    numbers.map(|number| put(format!("{number:05}"), format!("{number:0100}")))
}

pub(crate) fn entries<C: TypeConfig>(
    first: u64,
    commands: impl IntoIterator<Item = C::Command>,
) -> Entries<C> {
    let entries = (first..)
        .zip(commands)
        .map(|(index, command)| Entry::new(LogId::new(1, index), Payload::Command(command)));
    entries.collect::<Vec<_>>().into()
}

/// Applies `commands` as the next batch.
pub(crate) fn apply<C: TypeConfig>(
    machine: &mut impl RaftStateMachine<C>,
    commands: impl IntoIterator<Item = C::Command>,
) -> io::Result<Vec<C::Response>> {
    let applied = block_on(machine.applied_state())?;
    block_on(machine.apply(ApplyBatch::new(&applied, entries(applied.last_applied.index + 1, commands))))
}

pub(crate) fn contents(tables: &Tables) -> io::Result<Contents> {
    tables.iter(PAIRS)?.map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
}

pub(crate) fn contents_of(machine: &Machine) -> Contents {
    contents(&machine.reader().view().unwrap()).unwrap()
}

/// Builds a snapshot of `from`, and installs it in `to`.
pub(crate) fn transfer<C: TypeConfig>(
    from: &mut impl RaftStateMachine<C>,
    to: &mut impl RaftStateMachine<C>,
) -> io::Result<()> {
    block_on(from.build_snapshot())?;
    block_on(to.install_snapshot(block_on(from.current_snapshot())?.expect("it was built")))
}

/// Waits for the error that stops the node.
pub(crate) fn failure(machine: &mut impl RaftStateMachine<Kv>) -> io::Error {
    let mut failed = machine.failed();
    wait_for("the failure", || futures::FutureExt::now_or_never(&mut failed))
}

pub(crate) fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    openconsensus_tests::eventually_blocking(what, || poll().ok_or(()))
}

/// fjall's journal is a large run of zeros, so images record it as empty.
const BLANK: &[&str] = &["jnl"];

/// All files under `dir`, by relative path.
pub(crate) fn files(dir: &Path) -> io::Result<Image> {
    directory::read(dir, BLANK)
}

pub(crate) fn write_files(dir: &Path, files: &Image) {
    directory::write(files, dir).unwrap();
}

/// The sorted file names in a directory.
pub(crate) fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

pub(crate) fn flip(path: &Path, at: impl FnOnce(usize) -> usize) {
    let mut bytes = fs::read(path).unwrap();
    let at = at(bytes.len());
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// The seed of a random test: `FJALL_SEED`, or else 1.
pub(crate) fn seed() -> u64 {
    let seed = std::env::var("FJALL_SEED").map_or(1, |seed| seed.parse().expect("FJALL_SEED is a number"));
    println!("seed {seed}; to reproduce it, set FJALL_SEED={seed}");
    seed
}
