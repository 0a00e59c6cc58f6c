//! The `forge` command, which injects a message such as an outdated or foreign peer might send.

use openconsensus::wire::{AppendResult, Body, VoteKind};
use openconsensus::{Entries, Entry, LogId, Message, Payload};

use crate::engines::{Letter, Test, What, command_at};

use super::interpreter::Interpreter;
use super::words::{Result, Words, cluster, invalid, link, log_id, log_ids, store};

impl Interpreter {
    pub(super) fn forge(&mut self, words: &mut Words<'_>) -> Result<()> {
        let word = words.next("a link")?;
        let Some((Some(from), Some(to))) = link(word) else {
            return invalid(format!("`{word}` is not a link"), "from node 1 to node 2 is written `1→2`");
        };
        let to = self.existing(to)?;
        let kind = words.next("a kind of message")?;
        words.expect("term")?;
        let term = words.number("a term")?;
        let mut message = Message::new(term, body(kind, words)?);
        if words.take("for") {
            words.expect("store")?;
            message.recipient.store = store(words)?;
            words.expect("of")?;
            words.expect("cluster")?;
            message.recipient.cluster = cluster(words)?;
        }
        self.cluster.put_back(Letter { from, to, what: What::Message(message) });
        Ok(())
    }
}

fn body(kind: &str, words: &mut Words<'_>) -> Result<Body<Test>> {
    let request = |kind, words: &mut Words<'_>| -> Result<Body<Test>> {
        Ok(Body::VoteRequest { kind, campaign: 0, last: named(words, "last")? })
    };
    Ok(match kind {
        "PreVoteRequest" => request(VoteKind::Pre, words)?,
        "VoteRequest" => request(VoteKind::Normal, words)?,
        "TransferVoteRequest" => request(VoteKind::Transfer, words)?,
        "Append" => append(words)?,
        "AppendResponse" => Body::AppendResponse { result: result(words)? },
        "Heartbeat" => {
            words.expect("round")?;
            let round = words.number("a round")?;
            Body::Heartbeat { round, commit: named(words, "commit")?, matched: LogId::ZERO, epoch: 0 }
        }
        "HeartbeatResponse" => {
            words.expect("round")?;
            let round = words.number("a round")?;
            let promise_ms = if words.take("promises") { words.number("milliseconds")? } else { 0 };
            Body::HeartbeatResponse { round, promise_ms, election_timeout_ms: 0, log_time: None }
        }
        "Commit" => Body::Commit { commit: named(words, "commit")? },
        "TimeoutNow" => Body::TimeoutNow,
        "TimeoutNowDeclined" => Body::TimeoutNowDeclined,
        "Removed" => Body::Removed { campaign: Some(0), membership: named(words, "by")? },
        other => {
            return invalid(
                format!("`{other}` cannot be forged"),
                "PreVoteRequest, VoteRequest, TransferVoteRequest, Append, AppendResponse, Heartbeat, \
                 HeartbeatResponse, Commit, TimeoutNow, TimeoutNowDeclined and Removed can",
            );
        }
    })
}

fn named(words: &mut Words<'_>, name: &str) -> Result<LogId> {
    words.expect(name)?;
    log_id(words.next("an entry")?)
}

/// `prev 3@1 entries 4@2 commit 3`, where the entries may be left out.
fn append(words: &mut Words<'_>) -> Result<Body<Test>> {
    let prev = named(words, "prev")?;
    let mut ids = Vec::new();
    if words.take("entries") {
        while words.peek().is_some_and(|word| word != "commit") {
            ids.extend(log_ids(words.next("an entry")?)?);
        }
    }
    if !ids.array_windows().all(|[id, next]| id.index + 1 == next.index) {
        return invalid("the entries are not consecutive", "`entries 4..5@2 6@3`");
    }
    let entry = |log_id| Entry::new(log_id, Payload::Command(command_at(log_id)));
    let entries: Entries<Test> = ids.into_iter().map(entry).collect::<Vec<_>>().into();
    words.expect("commit")?;
    Ok(Body::Append { prev, entries, commit: words.number("an index")? })
}

/// `matched 4`, `rejected 4 hint 2@1` or `stale term`.
fn result(words: &mut Words<'_>) -> Result<AppendResult> {
    if words.take("matched") {
        return Ok(AppendResult::Matched { matched: words.number("an index")? });
    }
    if words.take("rejected") {
        let rejected = words.number("an index")?;
        return Ok(AppendResult::Conflict { rejected, hint: named(words, "hint")? });
    }
    words.expect("stale")?;
    words.expect("term")?;
    Ok(AppendResult::StaleTerm)
}
