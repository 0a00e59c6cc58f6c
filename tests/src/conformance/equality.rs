//! `Equality`: how the running suite compares the application's commands and responses.
//!
//! Each entry point of a suite chooses it, so the checks need no bounds on those types.

use std::any::Any;
use std::cell::RefCell;
use std::fmt;

use openconsensus::unstable::sessions_eq_by;
use openconsensus::{CodecError, Entries, Entry, EntryCodec, Payload, Sessions, TypeConfig};

use crate::scoped::{during, during_polls};

thread_local! {
    static CURRENT: RefCell<Equality> = const { RefCell::new(Equality::NONE) };
}

type Compare = fn(&dyn Any, &dyn Any) -> bool;

#[derive(Clone, Copy)]
pub(super) struct Equality {
    commands: Compare,
    responses: Compare,
}

impl Equality {
    const NONE: Self = Self { commands: not_chosen, responses: not_chosen };

    pub(super) fn current() -> Self {
        CURRENT.with_borrow(|current| *current)
    }

    pub(super) fn of_commands<C: TypeConfig<Command: PartialEq>>() -> Self {
        Self { commands: equal::<C::Command>, ..Self::NONE }
    }

    pub(super) fn of_responses<C: TypeConfig<Response: PartialEq>>() -> Self {
        Self { responses: equal::<C::Response>, ..Self::NONE }
    }

    pub(super) fn of_both<C: TypeConfig<Command: PartialEq, Response: PartialEq>>() -> Self {
        Self { commands: equal::<C::Command>, responses: equal::<C::Response> }
    }

    pub(super) fn of_encodings<C: TypeConfig, K: EntryCodec<C>>() -> Self {
        Self {
            commands: |one, other| encoded(one, K::encode_command) == encoded(other, K::encode_command),
            responses: |one, other| encoded(one, K::encode_response) == encoded(other, K::encode_response),
        }
    }

    pub(super) fn during<T>(self, work: impl FnOnce() -> T) -> T {
        during(&CURRENT, self, work)
    }

    pub(super) fn during_polls<F: Future>(self, suite: F) -> impl Future<Output = F::Output> {
        during_polls(&CURRENT, self, suite)
    }
}

pub(super) fn same_command<T: Any>(one: &T, other: &T) -> bool {
    (Equality::current().commands)(one, other)
}

pub(super) fn same_entry<C: TypeConfig>(one: &Entry<C>, Entry { log_id, time, payload }: &Entry<C>) -> bool {
    (one.log_id, one.time) == (*log_id, *time)
        && match (&one.payload, payload) {
            (Payload::Blank, Payload::Blank) => true,
            (Payload::Command(one), Payload::Command(other)) => same_command(one, other),
            (Payload::InSession(one), Payload::InSession(other)) => {
                one.write == other.write && same_command(&one.command, &other.command)
            }
            (Payload::Membership(one), Payload::Membership(other)) => one == other,
            (Payload::Blank | Payload::Command(_) | Payload::InSession(_) | Payload::Membership(_), _) => {
                false
            }
        }
}

pub(super) fn same_entries<C: TypeConfig>(one: &Entries<C>, other: &Entries<C>) -> bool {
    one.len() == other.len() && one.iter().zip(other.iter()).all(|(one, other)| same_entry(one, other))
}

pub(super) fn same_sessions<C: TypeConfig>(one: Option<&Sessions<C>>, other: Option<&Sessions<C>>) -> bool {
    match one.zip(other) {
        Some((one, other)) => sessions_eq_by(one, other, |one, other| Response(one) == Response(other)),
        None => one.is_none() && other.is_none(),
    }
}

/// A response that `==` compares as the running suite does.
pub(super) struct Response<'a, T>(pub(super) &'a T);

impl<T: Any> PartialEq for Response<'_, T> {
    fn eq(&self, other: &Self) -> bool {
        (Equality::current().responses)(self.0, other.0)
    }
}

impl<T: fmt::Debug> fmt::Debug for Response<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

fn equal<T: PartialEq + Any>(one: &dyn Any, other: &dyn Any) -> bool {
    typed::<T>(one) == typed::<T>(other)
}

fn encoded<T: Any + fmt::Debug>(
    value: &dyn Any,
    encode: fn(&T, &mut Vec<u8>) -> Result<(), CodecError>,
) -> Vec<u8> {
    let (value, mut bytes) = (typed(value), Vec::new());
    encode(value, &mut bytes).unwrap_or_else(|error| panic!("the codec cannot compare {value:?}: {error}"));
    bytes
}

fn typed<T: Any>(value: &dyn Any) -> &T {
    value.downcast_ref().expect("a suite compares only its own types")
}

fn not_chosen(_: &dyn Any, _: &dyn Any) -> bool {
    unreachable!("this suite compares no such values")
}
