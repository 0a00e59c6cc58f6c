//! `Redacted`: a message as the log may show it.

use std::fmt;

use super::{Body, Message};
use crate::types::TypeConfig;

/// Prints a message without its commands, which are the user's data.
pub(crate) struct Redacted<'a, C: TypeConfig>(pub(crate) &'a Message<C>);

impl<C: TypeConfig> fmt::Debug for Redacted<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Message { recipient, term, body, .. } = self.0;
        let mut message = f.debug_struct("Message");
        message.field("recipient", recipient).field("term", term);
        match body {
            Body::Append { prev, entries, commit } => {
                let (first, last) = (entries.first(), entries.last());
                message.field(
                    "body",
                    &format_args!(
                        "Append {{ prev: {prev:?}, first: {first:?}, last: {last:?}, commit: {commit} }}"
                    ),
                )
            }
            Body::WriteRequest { .. } => message.field("body", &format_args!("WriteRequest {{ .. }}")),
            body => message.field("body", body),
        }
        .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entries::Entries;
    use crate::testing::U64;
    use crate::types::{Entry, LogId, Payload};

    #[test]
    fn commands_are_not_shown() {
        let entry =
            Entry { log_id: LogId::new(1, 2), time: Default::default(), payload: Payload::Command(987_654) };
        let entries = Entries::<U64>::from(vec![entry]);
        for body in [
            Body::Append { prev: LogId::new(1, 1), entries: entries.clone(), commit: 1 },
            Body::WriteRequest { process: 1, number: 1, condition: None, commands: entries },
        ] {
            let message = Message::new(1, body);
            assert!(format!("{message:?}").contains("987654"));
            assert!(!format!("{:?}", Redacted(&message)).contains("987654"));
        }
    }
}
