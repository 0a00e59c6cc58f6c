//! The output of `log` for people.

use std::fmt::Write as _;

use openconsensus_wal::inspect::{Content, Frame, GroupContent, Verified};

use super::{Log, Segment};

pub(super) fn verdict(log: &Log) -> String {
    match &log.verdict {
        Ok(found) => {
            let torn = torn(found).map_or_else(String::new, |torn| format!("; {torn}"));
            format!("sound: {} frames in {} segments{torn}", found.frames, found.segments)
        }
        Err(rejection) => rejection.label().into(),
    }
}

pub(super) fn summary(log: &Log, segments: &[Segment]) -> String {
    let header = segments.iter().find_map(|segment| segment.header.as_ref());
    let mut lines = vec![
        format!("log       {}", log.dir.display()),
        format!("owner     {}", header.map_or("unknown".into(), |header| header.identity.to_string())),
        format!("encoding  {}", header.map_or("unknown", |header| &header.codec)),
    ];
    lines.extend(segments.iter().map(segment_line));
    match &log.verdict {
        Ok(found) => {
            lines.extend(found.groups.iter().map(|group| group_line(log, group)));
            let end = torn(found).unwrap_or_else(|| match found.is_closed {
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

fn group_line(log: &Log, group: &GroupContent) -> String {
    let vote = log.vote(group.vote.as_deref()).map_or_else(|| "none".into(), |vote| vote.to_string());
    format!(
        "group     {}: term {}, vote {vote}, commit {}, purged up to {}, last entry {}",
        group.group, group.term, group.commit, group.purged, group.last
    )
}

fn torn(found: &Verified) -> Option<String> {
    found.is_torn.then(|| {
        format!(
            "torn at offset {} of {}: the last write is incomplete, as after a crash; the node drops it at start",
            found.end,
            found.file.display()
        )
    })
}

pub(super) fn frame(log: &Log, file: &str, frame: &Frame<'_>) -> String {
    let content = match &frame.content {
        Some(Content::Begin { groups, .. }) => format!("a segment begins, with {} groups", groups.len()),
        Some(Content::HardState { term, vote: voted, commit, store }) => {
            let vote = log.vote(voted.as_deref()).map_or_else(|| "none".into(), |vote| vote.to_string());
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

fn segment_line(segment: &Segment) -> String {
    let what = match (&segment.header, segment.frames) {
        (None, _) => "its header cannot be read".into(),
        (Some(_), 0) => "ready for what comes next".into(),
        (Some(_), frames) => {
            let entries = segment.entries.map(|(first, last)| format!(", entries {first} to {last}"));
            format!("{frames} frames up to offset {}{}", segment.end, entries.unwrap_or_default())
        }
    };
    format!("segment   {}: {what}", segment.name())
}
