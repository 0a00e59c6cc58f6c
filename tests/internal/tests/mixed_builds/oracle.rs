//! Checks the committed log against the members' builds and the responses that clients received.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus::{Entries, Index, Payload, Schema};

use super::builds::{Command, Outcome, Wire};

#[derive(Default)]
pub(super) struct Oracle {
    /// When each node last ran a build with version 2: `Duration::MAX` while it does.
    pub(super) new_until: BTreeMap<u64, Duration>,
    pub(super) outcomes: BTreeMap<(u64, usize), Outcome>,
    committed: Index,
    members: BTreeSet<u64>,
    commands: Vec<Command>,
    /// Reported by `check`, because a panic in `apply` would only stop that node.
    violations: Vec<String>,
}

impl Oracle {
    pub(super) fn applies(&mut self, node: u64, schema: &Schema, entries: &Entries<Wire>) {
        for entry in entries.iter() {
            if entry.payload.command().is_some_and(|command| schema.newest() < command.version) {
                self.violations.push(format!("node {node} of {schema} applies {entry:?}"));
            }
            if entry.log_id.index <= self.committed {
                continue;
            }
            self.committed = entry.log_id.index;
            self.commands.extend(entry.payload.command());
            if let Payload::Membership(membership) = &entry.payload {
                self.members = membership.nodes().keys().copied().collect();
            }
            // A member that ran a new build after the submission is excused: it may have been rolled back
            // after the leader's check, which the leader cannot know.
            let Some(first) = self.first_new_command() else { continue };
            let is_old = |id: &&u64| self.new_until.get(id).is_none_or(|until| *until < first.submitted);
            if let Some(old) = self.members.iter().find(is_old) {
                let at = entry.log_id;
                self.violations.push(format!("at entry {at}, the old member {old} needs {first:?}"));
            }
        }
    }

    pub(super) fn first_new_command(&self) -> Option<Command> {
        self.commands.iter().copied().find(|command| command.version == 2)
    }

    pub(super) fn check(&self) {
        assert_eq!(self.violations.first(), None);
        let mut latest = BTreeMap::new();
        for Command { id: (call, position), .. } in &self.commands {
            assert!(latest.insert(call, position) < Some(position), "call {call} is applied out of order");
        }
        for (id, outcome) in &self.outcomes {
            let is_applied = self.commands.iter().any(|command| command.id == *id);
            let is_unknown = outcome.as_ref().is_err_and(|error| error.starts_with("outcome unknown"));
            assert!(
                is_unknown || is_applied == outcome.is_ok(),
                "{id:?}: {outcome:?}, applied: {is_applied}"
            );
        }
    }
}
