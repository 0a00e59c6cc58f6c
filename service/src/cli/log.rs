//! `log`: inspects the log of a stopped node, read-only.

mod json;
mod text;

use std::io::{self, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, Subcommand};
use openconsensus::{CodecError, EntryCodec, LogId};
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::inspect::{self, Content, Frame, Item, Verified, verify_decodable, walk};
use openconsensus_wal::{OpenError, SegmentHeader};
use serde_json::Value;

use crate::Store;
use crate::node::witness;
use crate::process::new_directory;
use crate::process::outcome::{Exit, Failure, Result, inert, unless_closed};

/// `log`.
#[derive(Clone, Debug, Args)]
pub struct LogArgs {
    #[command(subcommand)]
    command: LogCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum LogCommand {
    /// Show the segments, entries and hard state of a stopped node
    Inspect {
        #[command(flatten)]
        target: TargetArgs,
        /// Show every frame, too
        #[arg(long)]
        frames: bool,
    },
    /// Verify every checksum and decode every entry; exit code 1 if the log is corrupt or unsupported
    Verify {
        #[command(flatten)]
        target: TargetArgs,
    },
}

/// The log to read, and the output format.
#[derive(Clone, Debug, Args)]
struct TargetArgs {
    /// The node's data directory, or its log directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Print a JSON object, preceded by one line per frame with --frames
    #[arg(long)]
    json: bool,
}

/// Inspects or verifies the write-ahead log of a stopped node on `store`.
///
/// # Errors
///
/// The log is missing, in use, corrupt or unreadable.
pub fn log<S: Store>(args: LogArgs, store: &S) -> Result<Exit> {
    let (LogCommand::Inspect { target, .. } | LogCommand::Verify { target }) = &args.command;
    let dir = find_log_dir(&target.dir, &|dir| store.exists(dir))?;
    let verified = verify_decodable::<S::Types, S::Codec>(&ReadOnly::new(&dir));
    let verdict = judge(&dir, verified, &|dir, error| store.explain(dir, error))?;
    let log = Log { dir, verdict, decode_id: <S::Codec as EntryCodec<S::Types>>::decode_node_id };
    match args.command {
        LogCommand::Inspect { target, frames } => print_contents(&log, target.json, frames)?,
        LogCommand::Verify { target } => print_verdict(&log, target.json)?,
    }
    log.verdict.map(|_| Exit::Done).map_err(Failure::negative)
}

/// Resolves a data directory or a log directory to the log directory.
fn find_log_dir(dir: &Path, has_store: &dyn Fn(&Path) -> Result<bool>) -> Result<PathBuf> {
    if !dir.is_dir() {
        return Err(Failure::refused(format!(
            "{} is not a directory: give the data directory of a node",
            dir.display()
        )));
    }
    new_directory::check_complete(dir)?;
    // It fails if the directory must not be used.
    has_store(dir)?;
    let (wal, redb) = (witness::wal_dir(dir), dir.join("log.redb"));
    if redb.exists() {
        return Err(Failure::refused(format!(
            "the log of this node is in {}, a database that is checked whenever the node starts; only a write-ahead log can \
             be inspected",
            redb.display()
        )));
    }
    // Without a log in it, this may be the log directory. Verification reports it if not.
    let has_wal = inspect::exists(&wal)
        .map_err(|error| Failure::refused(format!("cannot read {}: {error}", wal.display())))?;
    Ok(if has_wal { wal } else { dir.into() })
}

/// A log that has been verified.
struct Log {
    dir: PathBuf,
    verdict: Verdict,
    decode_id: fn(Bytes) -> Result<u64, CodecError>,
}

impl Log {
    /// The id of the node that received the vote.
    fn vote(&self, encoded: Option<&[u8]>) -> Option<Value> {
        let id = (self.decode_id)(Bytes::copy_from_slice(encoded?));
        Some(id.map_or_else(|error| Value::from(error.to_string()), Value::from))
    }
}

/// The contents of the log, or why it cannot be opened.
type Verdict = std::result::Result<Verified, Rejection>;

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Rejection {
    /// If false, the log has the format of another release.
    is_corrupt: bool,
    text: String,
}

impl Rejection {
    fn label(&self) -> &'static str {
        if self.is_corrupt { "damaged" } else { "unsupported" }
    }

    fn corruption(&self) -> Option<&str> {
        self.is_corrupt.then_some(&self.text)
    }

    fn unsupported(&self) -> Option<&str> {
        (!self.is_corrupt).then_some(&self.text)
    }
}

/// Separates the faults of a log from the failures to read it.
fn judge(
    dir: &Path,
    verified: Result<Option<Verified>, OpenError>,
    explain: &dyn Fn(&Path, &OpenError) -> String,
) -> Result<Verdict> {
    match verified {
        Ok(Some(verified)) => Ok(Ok(verified)),
        Ok(None) => Err(Failure::refused(format!(
            "there is no log in {}: give the data directory of a node, or its log directory",
            dir.display()
        ))),
        Err(OpenError::Locked { .. }) => Err(Failure::refused(format!(
            "{} is in use: stop the node first; a log that is being written cannot be inspected",
            dir.display()
        ))),
        Err(error @ OpenError::Io { .. }) => Err(Failure::negative(error)),
        Err(error) => {
            let is_corrupt =
                !matches!(error, OpenError::UnsupportedFormat { .. } | OpenError::NeedsMigration { .. });
            let log = std::path::absolute(dir)?;
            Ok(Err(Rejection { is_corrupt, text: explain(log.parent().unwrap_or(&log), &error) }))
        }
    }
}

/// The readable part of one segment file, which may be corrupt.
#[derive(Default)]
struct Segment {
    file: PathBuf,
    header: Option<SegmentHeader>,
    frames: u64,
    /// The end offset of the last readable frame.
    end: u64,
    /// The first and last entries that were appended to it.
    entries: Option<(LogId, LogId)>,
}

fn print_contents(log: &Log, is_json: bool, frames: bool) -> Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut written: io::Result<()> = Ok(());
    let mut segments: Vec<Segment> = Vec::new();
    let walked = walk(&ReadOnly::new(&log.dir), |item| {
        match item {
            Item::Segment { file, header } => {
                segments.push(Segment { file, header: Some(header), ..Segment::default() });
            }
            Item::Unreadable { file, .. } => segments.push(Segment { file, ..Segment::default() }),
            Item::Frame(frame) => {
                let Some(segment) = segments.last_mut() else { return ControlFlow::Break(()) };
                if frames {
                    let file = segment.file.file_name().unwrap_or_default().to_string_lossy();
                    written = match is_json {
                        true => writeln!(out, "{}", json::frame(log, &file, &frame)),
                        false => writeln!(out, "{}", inert(text::frame(log, &file, &frame))),
                    };
                }
                segment.record(&frame);
            }
            _ => {}
        }
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if !unless_closed(written)? {
        return Ok(());
    }
    walked.map_err(|error| Failure::negative(format!("cannot read {}: {error}", log.dir.display())))?;
    let text = if is_json {
        format!("{}\n", json::summary(log, &segments))
    } else {
        inert(text::summary(log, &segments))
    };
    unless_closed(out.write_all(text.as_bytes()).and_then(|()| out.flush())).map(drop)
}

fn print_verdict(log: &Log, is_json: bool) -> Result<()> {
    let text = if is_json { json::verdict(log).to_string() } else { inert(text::verdict(log)) };
    let mut out = io::stdout().lock();
    unless_closed(writeln!(out, "{text}").and_then(|()| out.flush())).map(drop)
}

impl Segment {
    fn record(&mut self, frame: &Frame<'_>) {
        self.frames += 1;
        self.end = frame.offset + frame.bytes;
        if let Some(Content::Entries { first, last, is_moved: false, .. }) = &frame.content {
            let begin = self.entries.map_or(*first, |(begin, _)| begin);
            self.entries = Some((begin, *last));
        }
    }

    fn name(&self) -> String {
        self.file.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }
}
