//! The reference model that a recovered log is checked against.

use std::fmt;

use openconsensus::{Entries, HardState, Index, LogId, LogState, Payload};
use openconsensus_memstore::kv::{Command, Kv};

/// One step of a workload.
#[derive(Clone)]
pub(crate) enum Call {
    HardState(HardState<Kv>),
    Append(Entries<Kv>, Index),
    Truncate(Index),
    Purge(LogId),
    /// Closes and reopens the log, without a crash.
    Reopen,
    /// Removes the group from its `HostLog`.
    Remove,
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HardState(state) => {
                write!(f, "save term {}, vote {:?}, commit {}", state.term, state.voted_for, state.commit)
            }
            Self::Append(entries, commit) => {
                write!(f, "append {} with commit {commit}", describe(entries))
            }
            Self::Truncate(from) => write!(f, "truncate from {from}"),
            Self::Purge(upto) => write!(f, "purge up to {upto}"),
            Self::Reopen => write!(f, "reopen"),
            Self::Remove => write!(f, "remove"),
        }
    }
}

/// A short description of `entries`.
pub(crate) fn describe(entries: &Entries<Kv>) -> String {
    match (entries.first(), entries.last()) {
        (Some(first), Some(last)) => format!("{first} to {last}, {} bytes", entries.size_bytes()),
        (_, _) => "no entries".into(),
    }
}

/// The contents of a log.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Model {
    pub(crate) hard_state: HardState<Kv>,
    /// The highest commit index passed to an append.
    pub(crate) hint: Index,
    pub(crate) purged: LogId,
    pub(crate) entries: Entries<Kv>,
}

impl Default for Model {
    fn default() -> Self {
        Self { hard_state: HardState::default(), hint: 0, purged: LogId::ZERO, entries: Entries::empty() }
    }
}

impl fmt::Display for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HardState { term, voted_for, commit, .. } = self.hard_state;
        write!(
            f,
            "term {term}, vote {voted_for:?}, commit {commit} (hint {}), purged {}, {}",
            self.hint,
            self.purged,
            describe(&self.entries)
        )
    }
}

impl Model {
    /// The model of a recovered log.
    pub(crate) fn found(state: &LogState<Kv>, entries: Entries<Kv>) -> Self {
        Self { hard_state: state.hard_state, hint: 0, purged: state.purged, entries }
    }

    pub(crate) fn last(&self) -> LogId {
        self.entries.last().unwrap_or(self.purged)
    }

    /// The highest index that must not be truncated.
    pub(crate) fn committed(&self) -> Index {
        self.hint.max(self.hard_state.commit).max(self.purged.index)
    }

    /// The log id at `index`, if that entry is live or the last purged one.
    pub(crate) fn log_id(&self, index: Index) -> Option<LogId> {
        if index == self.purged.index {
            return Some(self.purged);
        }
        self.entries.at(index).map(|entry| entry.log_id)
    }

    pub(crate) fn after(&self, call: &Call) -> Self {
        let mut model = self.clone();
        match call {
            Call::HardState(state) => model.hard_state = *state,
            Call::Append(entries, commit) => {
                model.entries = Entries::concat([self.entries.clone(), entries.clone()]);
                model.hint = self.hint.max(*commit);
            }
            Call::Truncate(from) => model.entries = self.entries.slice(0..*from),
            Call::Purge(upto) => {
                model.entries = self.entries.slice(upto.index + 1..Index::MAX);
                model.purged = *upto;
            }
            Call::Reopen => {}
            Call::Remove => model = Self::default(),
        }
        model
    }

    /// Describes how `found` differs from this model. A recovered commit index may lag the hint.
    pub(crate) fn differs(&self, found: &Self) -> Option<String> {
        let (least, most) = (self.hard_state.commit, self.hard_state.commit.max(self.hint));
        let commit = found.hard_state.commit;
        let vote = (found.hard_state.term, found.hard_state.voted_for);
        if vote != (self.hard_state.term, self.hard_state.voted_for) {
            return Some(format!("term and vote are {vote:?}"));
        }
        if !(least..=most).contains(&commit) {
            return Some(format!("commit is {commit}, not from {least} to {most}"));
        }
        if found.purged != self.purged {
            return Some(format!("purged is {}", found.purged));
        }
        if found.last() != self.last() {
            return Some(format!("the last entry is {}", found.last()));
        }
        (found.entries != self.entries).then(|| "entry contents differ".into())
    }

    /// Whether `found` equals this model, or this model plus a prefix of the entries that `next` appends.
    pub(crate) fn matches_with_partial_append(&self, found: &Self, next: Option<&Call>) -> bool {
        if self.differs(found).is_none() {
            return true;
        }
        let Some(Call::Append(entries, commit)) = next else { return false };
        let start = entries.slice(0..found.last().index + 1);
        let between = self.after(&Call::Append(start, *commit));
        between.differs(found).is_none()
    }
}

/// The calls of one run, and the model after each.
#[derive(Default)]
pub(crate) struct History {
    /// The initial state, then one per call.
    states: Vec<Model>,
    calls: Vec<Call>,
}

impl History {
    /// Starts from a recovered state.
    pub(crate) fn new(found: Model) -> Self {
        Self { states: vec![found], calls: Vec::new() }
    }

    pub(crate) fn last(&self) -> &Model {
        self.states.last().expect("a history begins with a state")
    }

    pub(crate) fn push(&mut self, call: Call) {
        self.states.push(self.last().after(&call));
        self.calls.push(call);
    }

    /// The number of calls.
    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Checks that `found` is a valid recovery after `issued` calls, of which `acknowledged` had completed.
    pub(crate) fn check(&self, acknowledged: usize, issued: usize, found: &Model) -> Result<(), String> {
        let issued = issued.min(self.len());
        let is_valid = (acknowledged..=issued).any(|number| {
            let next = if number < issued { self.calls.get(number) } else { None };
            self.states[number].matches_with_partial_append(found, next)
        });
        if is_valid {
            return Ok(());
        }
        let calls: Vec<_> = self.calls[acknowledged..issued].iter().map(ToString::to_string).collect();
        Err(format!(
            "found:        {found}\nacknowledged: {}\n              ({})\nin flight:    {}\nbefore:       {}",
            self.states[acknowledged],
            self.states[acknowledged].differs(found).unwrap_or_default(),
            if calls.is_empty() { "nothing".into() } else { calls.join("; ") },
            self.calls[..acknowledged]
                .iter()
                .rev()
                .take(4)
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; "),
        ))
    }

    /// Checks that `found` is a state that the log had at some time, even in the middle of an append.
    pub(crate) fn check_any(&self, found: &Model) -> Result<(), String> {
        self.check(0, self.len(), found)
    }

    /// The state after `calls` calls.
    pub(crate) fn state(&self, calls: usize) -> &Model {
        &self.states[calls]
    }
}

/// A value that is unique to `log_id`.
pub(crate) fn value_of(log_id: LogId, bytes: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(log_id.term << 40 ^ log_id.index);
    let mut value = format!("{log_id} ").into_bytes();
    let start = value.len();
    value.extend_from_slice(&vec![0; bytes.saturating_sub(start)]);
    random.fill(&mut value[start..]);
    value
}

/// A command that is unique to `log_id`.
pub(crate) fn command(log_id: LogId, bytes: usize) -> Payload<Kv> {
    Payload::Command(Command::Put { key: format!("k{}", log_id.index % 7), value: value_of(log_id, bytes) })
}
