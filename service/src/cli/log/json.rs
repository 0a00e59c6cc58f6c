//! The output of `log` with `--json`.

use openconsensus::LogId;
use openconsensus_wal::inspect::{Content, Frame, Verified};
use serde_json::{Value, json};

use super::{Log, Rejection, Segment};

pub(super) fn verdict(log: &Log) -> Value {
    match &log.verdict {
        Ok(found) => json!({
            "log": log.dir.display().to_string(),
            "sound": true,
            "frames": found.frames,
            "read_bytes": found.read_bytes,
            "torn_tail": torn(found),
            "damage": null,
            "unsupported": null,
        }),
        Err(rejection) => json!({
            "log": log.dir.display().to_string(),
            "sound": false,
            "damage": rejection.corruption(),
            "unsupported": rejection.unsupported(),
        }),
    }
}

fn position(log_id: LogId) -> Value {
    json!({ "term": log_id.term, "index": log_id.index })
}

pub(super) fn frame(log: &Log, file: &str, frame: &Frame<'_>) -> Value {
    let content = match &frame.content {
        Some(Content::Begin { groups, .. }) => json!({ "begin": { "groups": groups.len() } }),
        Some(Content::HardState { term, vote: voted, commit, store }) => {
            let (vote, store) = (log.vote(voted.as_deref()), store.to_string());
            json!({ "hard_state": { "term": term, "vote": vote, "commit": commit, "store": store } })
        }
        Some(Content::Entries { first, last, commit, is_moved, .. }) => {
            let (first, last) = (position(*first), position(*last));
            json!({ "entries": { "first": first, "last": last, "commit": commit, "moved": is_moved } })
        }
        Some(Content::Truncate { from }) => json!({ "truncate": { "from": from } }),
        Some(Content::Purge { upto }) => json!({ "purge": { "upto": position(*upto) } }),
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

fn torn(found: &Verified) -> Value {
    match found.is_torn {
        true => json!({ "file": found.file.display().to_string(), "offset": found.end }),
        false => Value::Null,
    }
}

pub(super) fn summary(log: &Log, segments: &[Segment]) -> Value {
    let header = segments.iter().find_map(|segment| segment.header.as_ref());
    let segments = segments.iter().map(|segment| {
        json!({
            "file": segment.name(),
            "readable": segment.header.is_some(),
            "frames": segment.frames,
            "end": segment.end,
            "first": segment.entries.map(|(first, _)| position(first)),
            "last": segment.entries.map(|(_, last)| position(last)),
        })
    });
    let found = log.verdict.as_ref().ok();
    let groups = found.into_iter().flat_map(|found| &found.groups).map(|group| {
        json!({
            "group": group.group,
            "term": group.term,
            "vote": log.vote(group.vote.as_deref()),
            "commit": group.commit,
            "purged": position(group.purged),
            "last": position(group.last),
        })
    });
    json!({
        "log": log.dir.display().to_string(),
        "cluster": header.map(|header| &header.identity.cluster),
        "node": header.map(|header| &header.identity.node),
        "encoding": header.map(|header| &header.codec),
        "segments": segments.collect::<Vec<_>>(),
        "groups": groups.collect::<Vec<_>>(),
        "closed": found.map(|found| found.is_closed),
        "torn_tail": found.map_or(Value::Null, torn),
        "damage": log.verdict.as_ref().err().and_then(Rejection::corruption),
        "unsupported": log.verdict.as_ref().err().and_then(Rejection::unsupported),
    })
}
