//! Commands for messages in flight and for links.

use std::cell::Cell;

use openconsensus::engine::Input;

use crate::engines::{Cluster, Letter, What};

use super::interpreter::{Interpreter, Sent};
use super::selection::Selection;
use super::show;
use super::words::{Result, Words, invalid, link};

/// The messages that `settle` and `run` keep in flight or drop.
#[derive(Clone, Debug, Default)]
pub(super) struct Except {
    keeping: Option<Selection>,
    losing: Option<Selection>,
    pub(super) is_aloud: bool,
}

impl Except {
    /// Reads `keeping SELECTION`, `losing SELECTION` and `aloud`.
    pub(super) fn parse(words: &mut Words<'_>) -> Result<Self> {
        const STOPS: &[&str] = &["keeping", "losing", "aloud"];
        let mut except = Self::default();
        loop {
            if words.take("keeping") {
                except.keeping = Some(standing_selection(words, STOPS)?);
            } else if words.take("losing") {
                except.losing = Some(standing_selection(words, STOPS)?);
            } else if words.take("aloud") {
                except.is_aloud = true;
            } else {
                return Ok(except);
            }
        }
    }
}

/// Parses a selection that also applies to future messages.
fn standing_selection(words: &mut Words<'_>, stops: &[&str]) -> Result<Selection> {
    let selection = Selection::parse(words, stops)?;
    if selection.is_positional() {
        return invalid("numbers say nothing about messages to come", "select by link or by kind");
    }
    Ok(selection)
}

impl Interpreter {
    pub(super) fn deliver(&mut self, words: &mut Words<'_>) -> Result<()> {
        let together = words.take("together");
        let selection = Selection::parse(words, &[])?;
        let envelopes = self.take(&selection);
        if together {
            return self.deliver_together(envelopes);
        }
        self.report_if_empty(&envelopes);
        for envelope in envelopes {
            self.deliver_one(envelope, Sent::Shown);
        }
        Ok(())
    }

    fn report_if_empty(&mut self, envelopes: &[Letter]) {
        if envelopes.is_empty() {
            self.print(0, "no such message");
        }
    }

    /// Removes the selected messages from the network.
    fn take(&mut self, selection: &Selection) -> Vec<Letter> {
        let positions = selection.positions(self.cluster.letters());
        let place = Cell::new(0);
        let envelopes = self.cluster.intercept(|_| {
            let at = place.get();
            place.set(at + 1);
            positions.contains(&at)
        });
        self.mark_messages_printed();
        envelopes
    }

    /// Delivers a message, and prints it with its effects.
    fn deliver_one(&mut self, envelope: Letter, sent: Sent) {
        self.mark_messages_printed();
        let line = show::envelope(&envelope);
        self.print(0, format!("{line}{}", self.loss_reason(&envelope)));
        self.cluster.deliver(envelope);
        self.report(2, sent);
    }

    /// Why a message will be lost, or an empty string.
    fn loss_reason(&self, envelope: &Letter) -> &'static str {
        let is_up = self.cluster.nodes.get(&envelope.to).is_some_and(|node| node.is_alive());
        if self.cuts.contains(&(envelope.from, envelope.to)) {
            " — lost, the link is cut"
        } else if !is_up {
            " — lost, the node is down"
        } else {
            ""
        }
    }

    /// Delivers all messages to one node, and takes its effects only after the last.
    fn deliver_together(&mut self, envelopes: Vec<Letter>) -> Result<()> {
        let Some(to) = envelopes.first().map(|envelope| envelope.to) else {
            return invalid("no message matches", "`messages` lists those in flight");
        };
        let mut inputs = Vec::new();
        for envelope in envelopes {
            let line = show::envelope(&envelope);
            match envelope.what {
                What::Message(message) if envelope.to == to && self.cluster.node(to).is_alive() => {
                    self.print(0, line);
                    inputs.push(Input::Receive { from: envelope.from, message });
                }
                What::Message(_) | What::Snapshot { .. } | What::SnapshotAnswer { .. } => {
                    return invalid(
                        format!("`{line}` cannot be delivered together with the others"),
                        "`deliver together →2` takes messages to one running node, and no snapshots",
                    );
                }
            }
        }
        self.cluster.step_all(to, inputs);
        self.report(2, Sent::Shown);
        Ok(())
    }

    pub(super) fn settle(&mut self, words: &mut Words<'_>) -> Result<()> {
        let except = Except::parse(words)?;
        let count = self.settle_but(&except)?;
        if !except.is_aloud {
            let messages = if count == 1 { "1 message".to_string() } else { format!("{count} messages") };
            self.print(0, messages);
        }
        self.report(0, Sent::Silent);
        Ok(())
    }

    /// Delivers until only the kept messages are in flight. Returns how many arrived.
    pub(super) fn settle_but(&mut self, except: &Except) -> Result<usize> {
        const TOO_MANY: usize = 20_000;
        let is_kept = |envelope: &Letter| except.keeping.as_ref().is_some_and(|kept| kept.matches(envelope));
        let mut count = 0;
        while let Some(envelope) = take_oldest(&mut self.cluster, |envelope| !is_kept(envelope)) {
            let is_lost = except.losing.as_ref().is_some_and(|lost| lost.matches(&envelope));
            if is_lost && except.is_aloud {
                self.print(0, format!("{} — lost", show::envelope(&envelope)));
            }
            if is_lost {
                self.cluster.lose(envelope);
            } else {
                count += usize::from(self.loss_reason(&envelope).is_empty());
                if except.is_aloud {
                    self.deliver_one(envelope, Sent::Silent);
                } else {
                    self.cluster.deliver(envelope);
                }
            }
            if TOO_MANY < count {
                return invalid("the nodes never stop sending", "keep or lose what they repeat");
            }
        }
        Ok(count)
    }

    pub(super) fn drop(&mut self, words: &mut Words<'_>) -> Result<()> {
        let selection = Selection::parse(words, &[])?;
        let envelopes = self.take(&selection);
        self.report_if_empty(&envelopes);
        for envelope in envelopes {
            self.print(0, format!("{} — lost", show::envelope(&envelope)));
            self.cluster.lose(envelope);
            self.report(2, Sent::Shown);
        }
        Ok(())
    }

    pub(super) fn duplicate(&mut self, words: &mut Words<'_>) -> Result<()> {
        let selection = Selection::parse(words, &[])?;
        let positions = selection.positions(self.cluster.letters());
        let envelopes: Vec<Letter> = self.cluster.letters().cloned().collect();
        let copies: Vec<Letter> = envelopes
            .into_iter()
            .enumerate()
            .filter(|(at, _)| positions.contains(at))
            .map(|(_, l)| l)
            .collect();
        self.report_if_empty(&copies);
        copies.into_iter().for_each(|envelope| self.cluster.put_back(envelope));
        Ok(())
    }

    pub(super) fn delay(&mut self, words: &mut Words<'_>) -> Result<()> {
        let selection = Selection::parse(words, &[])?;
        let envelopes = self.take(&selection);
        self.report_if_empty(&envelopes);
        envelopes.into_iter().for_each(|envelope| self.cluster.put_back(envelope));
        Ok(())
    }

    pub(super) fn hold(&mut self, words: &mut Words<'_>) -> Result<()> {
        let selection = Selection::parse(words, &[])?;
        let envelopes = self.take(&selection);
        self.report_if_empty(&envelopes);
        for envelope in envelopes {
            self.print(0, format!("{} — held", show::envelope(&envelope)));
            self.held.push(envelope);
        }
        Ok(())
    }

    pub(super) fn release(&mut self, words: &mut Words<'_>) -> Result<()> {
        let selection = Selection::parse(words, &[])?;
        let positions = selection.positions(self.held.iter());
        let held = std::mem::take(&mut self.held).into_iter().enumerate();
        let (released, kept): (Vec<_>, Vec<_>) = held.partition(|(at, _)| positions.contains(at));
        self.held = kept.into_iter().map(|(_, envelope)| envelope).collect();
        let released: Vec<Letter> = released.into_iter().map(|(_, envelope)| envelope).collect();
        self.report_if_empty(&released);
        released.into_iter().for_each(|envelope| self.cluster.put_back(envelope));
        Ok(())
    }

    // ---- links

    pub(super) fn cut(&mut self, words: &mut Words<'_>) -> Result<()> {
        for (from, to) in self.links(words)? {
            self.cuts.insert((from, to));
            self.cluster.cut_one_way(from, to);
            self.print(0, format!("{from}→{to} is cut"));
        }
        Ok(())
    }

    /// `1 2` for both ways, `1→2` for one.
    fn links(&self, words: &mut Words<'_>) -> Result<Vec<(u64, u64)>> {
        let word = words.next("a link")?;
        if let Some(link) = link(word) {
            let (Some(from), Some(to)) = link else {
                return invalid(format!("`{word}` leaves a node open"), words.usage());
            };
            return Ok(vec![(self.existing(from)?, self.existing(to)?)]);
        }
        let one = self.existing(super::words::number(word, "a node")?)?;
        let other = self.existing(words.number("a node")?)?;
        Ok(vec![(one, other), (other, one)])
    }

    pub(super) fn isolate(&mut self, words: &mut Words<'_>) -> Result<()> {
        let inside = words.numbers("a node")?;
        for id in &inside {
            self.existing(*id)?;
        }
        let outside: Vec<u64> =
            self.cluster.nodes.keys().copied().filter(|id| !inside.contains(id)).collect();
        for (one, other) in inside.iter().flat_map(|one| outside.iter().map(move |other| (*one, *other))) {
            self.cuts.extend([(one, other), (other, one)]);
            self.cluster.cut(one, other);
        }
        let list = |ids: &[u64]| show::nodes(ids.iter().copied());
        self.print(0, format!("{} and {} do not hear each other", list(&inside), list(&outside)));
        Ok(())
    }

    pub(super) fn heal(&mut self, words: &mut Words<'_>) -> Result<()> {
        if words.is_empty() {
            self.cuts.clear();
            self.cluster.heal();
            self.print(0, "all links are whole");
            return Ok(());
        }
        for link in self.links(words)? {
            if !self.cuts.remove(&link) {
                let right = "only what was cut can be healed";
                return invalid(format!("{}→{} is not cut", link.0, link.1), right);
            }
            self.print(0, format!("{}→{} is whole", link.0, link.1));
        }
        self.cluster.heal();
        for (from, to) in &self.cuts {
            self.cluster.cut_one_way(*from, *to);
        }
        Ok(())
    }

    pub(super) fn unreachable(&mut self, words: &mut Words<'_>) -> Result<()> {
        let id = self.running(words)?;
        let peer = self.existing(words.number("a node")?)?;
        self.cluster.step(id, Input::Unreachable { peer });
        Ok(())
    }
}

/// Removes the oldest message that satisfies `matches`.
fn take_oldest(cluster: &mut Cluster, matches: impl Fn(&Letter) -> bool) -> Option<Letter> {
    let is_found = Cell::new(false);
    let taken = cluster.intercept(|envelope| !is_found.get() && matches(envelope) && !is_found.replace(true));
    taken.into_iter().next()
}
