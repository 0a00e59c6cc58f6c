//! `kv log`: inspects the log of a stopped node, read-only.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, Subcommand};
use openconsensus::{CodecError, EntryCodec, LogId, PostcardCodec};
use openconsensus_memstore::kv::Kv;
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::inspect::{Content, Frame, GroupContent, Item, Verified, verify_decodable, walk};
use openconsensus_wal::{OpenError, SegmentHeader};
use serde_json::{Value, json};

use crate::migrate;
use crate::outcome::{Exit, Failure, Result, unless_closed};
use crate::serve::LogStore;

/// `kv log`.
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

/// Inspects or verifies a log.
///
/// # Errors
///
/// The log is missing, in use, corrupt or unreadable.
pub fn log(args: LogArgs) -> Result<Exit> {
    match args.command {
        LogCommand::Inspect { target, frames } => inspect(&target, frames),
        LogCommand::Verify { target } => verify(&target),
    }
}

/// Resolves a data directory or a log directory to the log directory.
fn find_log_dir(dir: &Path) -> Result<PathBuf> {
    if !dir.is_dir() {
        return Err(Failure::refused(format!(
            "{} is not a directory: give the data directory of a node",
            dir.display()
        )));
    }
    match LogStore::of(dir)? {
        Some(LogStore::Wal) => Ok(LogStore::Wal.path(dir)),
        Some(LogStore::Redb) => Err(Failure::refused(format!(
            "the log of this node is in {}, a database that is checked whenever the node starts; only a write-ahead log can \
             be inspected",
            LogStore::Redb.path(dir).display()
        ))),
        // Assume that this is the log directory. Verification reports it if there is no log.
        None => Ok(dir.into()),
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

/// Verifies a log, read-only.
fn verify_log(dir: &Path) -> Result<Verdict> {
    match verify_decodable::<Kv, PostcardCodec>(&ReadOnly::new(dir)) {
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
            Ok(Err(Rejection { is_corrupt, text: migrate::explain(log.parent().unwrap_or(&log), &error) }))
        }
    }
}

fn node_id(encoded: &[u8]) -> std::result::Result<u64, CodecError> {
    <PostcardCodec as EntryCodec<Kv>>::decode_node_id(Bytes::copy_from_slice(encoded))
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

fn inspect(target: &TargetArgs, frames: bool) -> Result<Exit> {
    let dir = find_log_dir(&target.dir)?;
    let verdict = verify_log(&dir)?;
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut written: io::Result<()> = Ok(());
    let mut segments: Vec<Segment> = Vec::new();
    let walked = walk(&ReadOnly::new(&dir), |item| {
        match item {
            Item::Segment { file, header } => {
                segments.push(Segment { file, header: Some(header), ..Segment::default() });
            }
            Item::Unreadable { file, .. } => segments.push(Segment { file, ..Segment::default() }),
            Item::Frame(frame) => {
                let Some(segment) = segments.last_mut() else { return ControlFlow::Break(()) };
                if frames {
                    let file = segment.file.file_name().unwrap_or_default().to_string_lossy();
                    written = match target.json {
                        true => writeln!(out, "{}", frame_json(&file, &frame)),
                        false => writeln!(out, "{}", frame_line(&file, &frame)),
                    };
                }
                segment.record(&frame);
            }
            _ => {}
        }
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if !unless_closed(written)? {
        return verdict.map(|_| Exit::Done).map_err(Failure::negative);
    }
    walked.map_err(|error| Failure::negative(format!("cannot read {}: {error}", dir.display())))?;
    let text = match target.json {
        true => format!("{}\n", summary_json(&dir, &segments, &verdict)),
        false => summary(&dir, &segments, &verdict),
    };
    unless_closed(out.write_all(text.as_bytes()).and_then(|()| out.flush()))?;
    verdict.map(|_| Exit::Done).map_err(Failure::negative)
}

fn verify(target: &TargetArgs) -> Result<Exit> {
    let dir = find_log_dir(&target.dir)?;
    let verdict = verify_log(&dir)?;
    let mut out = io::stdout().lock();
    let text = match (&verdict, target.json) {
        (Ok(found), true) => json!({
            "log": dir.display().to_string(),
            "sound": true,
            "frames": found.frames,
            "read_bytes": found.read_bytes,
            "torn_tail": torn_json(found),
            "damage": null,
            "unsupported": null,
        })
        .to_string(),
        (Err(rejection), true) => json!({
            "log": dir.display().to_string(),
            "sound": false,
            "damage": rejection.corruption(),
            "unsupported": rejection.unsupported(),
        })
        .to_string(),
        (Ok(found), false) => {
            let torn = torn_text(found).map_or_else(String::new, |torn| format!("; {torn}"));
            format!("sound: {} frames in {} segments{torn}", found.frames, found.segments)
        }
        (Err(rejection), false) => rejection.label().into(),
    };
    unless_closed(writeln!(out, "{text}").and_then(|()| out.flush()))?;
    verdict.map(|_| Exit::Done).map_err(Failure::negative)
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

    fn line(&self) -> String {
        let what = match (&self.header, self.frames) {
            (None, _) => "its header cannot be read".into(),
            (Some(_), 0) => "ready for what comes next".into(),
            (Some(_), frames) => {
                let entries = self.entries.map(|(first, last)| format!(", entries {first} to {last}"));
                format!("{frames} frames up to offset {}{}", self.end, entries.unwrap_or_default())
            }
        };
        format!("segment   {}: {what}", self.name())
    }
}

fn summary(dir: &Path, segments: &[Segment], verdict: &Verdict) -> String {
    let header = segments.iter().find_map(|segment| segment.header.as_ref());
    let mut lines = vec![
        format!("log       {}", dir.display()),
        format!("owner     {}", header.map_or("unknown".into(), |header| header.identity.to_string())),
        format!("encoding  {}", header.map_or("unknown", |header| &header.codec)),
    ];
    lines.extend(segments.iter().map(Segment::line));
    match verdict {
        Ok(found) => {
            lines.extend(found.groups.iter().map(group_line));
            let end = torn_text(found).unwrap_or_else(|| match found.is_closed {
                true => "closed by its process".into(),
                false => "whole; its process was killed, or the machine went down".into(),
            });
            lines.push(format!("end       {end}"));
        }
        Err(rejection) => lines.push(format!("end       {}: the node does not start", rejection.label())),
    }
    lines.iter().fold(String::new(), |mut text, line| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{line}");
        text
    })
}

fn group_line(group: &GroupContent) -> String {
    let vote = vote(group.vote.as_deref()).map_or_else(|| "none".into(), |vote| vote.to_string());
    format!(
        "group     {}: term {}, vote {vote}, commit {}, purged up to {}, last entry {}",
        group.group, group.term, group.commit, group.purged, group.last
    )
}

fn torn_text(found: &Verified) -> Option<String> {
    found.is_torn.then(|| {
        format!(
            "torn at offset {} of {}: an unacknowledged write was in flight; the node drops it at start",
            found.end,
            found.file.display()
        )
    })
}

/// The id of the node that received the vote.
fn vote(encoded: Option<&[u8]>) -> Option<Value> {
    Some(node_id(encoded?).map_or_else(|error| Value::from(error.to_string()), Value::from))
}

fn frame_line(file: &str, frame: &Frame<'_>) -> String {
    let content = match &frame.content {
        Some(Content::Begin { groups, .. }) => format!("a segment begins, with {} groups", groups.len()),
        Some(Content::HardState { term, vote: voted, commit, store }) => {
            let vote = vote(voted.as_deref()).map_or_else(|| "none".into(), |vote| vote.to_string());
            format!("hard state: term {term}, vote {vote}, commit {commit}, store {store}")
        }
        Some(Content::Entries { first, last, is_moved: true, .. }) => {
            format!("entries {first} to {last}, moved from an older segment")
        }
        Some(Content::Entries { first, last, commit, .. }) => {
            format!("entries {first} to {last}, commit {commit}")
        }
        Some(Content::Truncate { from }) => format!("truncated from {from}"),
        Some(Content::Purge { upto }) => format!("purged up to {upto}"),
        Some(Content::Fill) => "padding up to the next page".into(),
        Some(Content::Idle) => "idle: all earlier frames are synced".into(),
        Some(Content::Closed) => "closed".into(),
        Some(Content::Removed) => "the group is removed".into(),
        Some(_) => "unknown frame type".into(),
        None => "intact, but not decodable".into(),
    };
    let Frame { offset, bytes, sequence, synced, group, .. } = frame;
    format!(
        "frame     {file} {offset} {bytes} bytes, number {sequence}, synced {synced}, group {group}: {content}"
    )
}

fn log_id_json(log_id: LogId) -> Value {
    json!({ "term": log_id.term, "index": log_id.index })
}

fn frame_json(file: &str, frame: &Frame<'_>) -> Value {
    let content = match &frame.content {
        Some(Content::Begin { groups, .. }) => json!({ "begin": { "groups": groups.len() } }),
        Some(Content::HardState { term, vote: voted, commit, store }) => {
            let (vote, store) = (vote(voted.as_deref()), store.to_string());
            json!({ "hard_state": { "term": term, "vote": vote, "commit": commit, "store": store } })
        }
        Some(Content::Entries { first, last, commit, is_moved, .. }) => {
            let (first, last) = (log_id_json(*first), log_id_json(*last));
            json!({ "entries": { "first": first, "last": last, "commit": commit, "moved": is_moved } })
        }
        Some(Content::Truncate { from }) => json!({ "truncate": { "from": from } }),
        Some(Content::Purge { upto }) => json!({ "purge": { "upto": log_id_json(*upto) } }),
        Some(Content::Fill) => json!("fill"),
        Some(Content::Idle) => json!("idle"),
        Some(Content::Closed) => json!("closed"),
        Some(Content::Removed) => json!("removed"),
        Some(_) => json!("unknown"),
        None => Value::Null,
    };
    json!({
        "file": file,
        "offset": frame.offset,
        "bytes": frame.bytes,
        "number": frame.sequence,
        "synced": frame.synced,
        "group": frame.group,
        "frame": content,
    })
}

fn torn_json(found: &Verified) -> Value {
    match found.is_torn {
        true => json!({ "file": found.file.display().to_string(), "offset": found.end }),
        false => Value::Null,
    }
}

fn summary_json(dir: &Path, segments: &[Segment], verdict: &Verdict) -> Value {
    let header = segments.iter().find_map(|segment| segment.header.as_ref());
    let segments = segments.iter().map(|segment| {
        json!({
            "file": segment.name(),
            "readable": segment.header.is_some(),
            "frames": segment.frames,
            "end": segment.end,
            "first": segment.entries.map(|(first, _)| log_id_json(first)),
            "last": segment.entries.map(|(_, last)| log_id_json(last)),
        })
    });
    let found = verdict.as_ref().ok();
    let groups = found.into_iter().flat_map(|found| &found.groups).map(|group| {
        json!({
            "group": group.group,
            "term": group.term,
            "vote": vote(group.vote.as_deref()),
            "commit": group.commit,
            "purged": log_id_json(group.purged),
            "last": log_id_json(group.last),
        })
    });
    json!({
        "log": dir.display().to_string(),
        "cluster": header.map(|header| &header.identity.cluster),
        "node": header.map(|header| &header.identity.node),
        "encoding": header.map(|header| &header.codec),
        "segments": segments.collect::<Vec<_>>(),
        "groups": groups.collect::<Vec<_>>(),
        "closed": found.map(|found| found.is_closed),
        "torn_tail": found.map_or(Value::Null, torn_json),
        "damage": verdict.as_ref().err().and_then(Rejection::corruption),
        "unsupported": verdict.as_ref().err().and_then(Rejection::unsupported),
    })
}
