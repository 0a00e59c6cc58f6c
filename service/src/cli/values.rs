//! Reads flags and environment variables as shells and environment files deliver them.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, Command, Error, Parser};

use crate::process::outcome::printable;

/// As [`Parser::parse`], but an error escapes the control characters of the arguments that it quotes.
pub fn parse<T: Parser>() -> T {
    T::try_parse().unwrap_or_else(|error| escaped(error).exit())
}

fn escaped(mut error: Error) -> Error {
    let unsafe_texts = error.context().filter_map(|(kind, value)| match value {
        ContextValue::String(text) if text.contains(char::is_control) => Some((kind, printable(text))),
        _ => None,
    });
    for (kind, text) in unsafe_texts.collect::<Vec<_>>() {
        error.insert(kind, ContextValue::String(text));
        // It quotes the argument too, between escape sequences of its own.
        error.remove(ContextKind::Suggested);
    }
    error
}

/// Trims a value that comes from the environment: a file with Windows line endings leaves a CR in each.
#[derive(Clone, Debug)]
pub(super) struct Variable<P>(pub(super) P);

impl<P: TypedValueParser> TypedValueParser for Variable<P> {
    type Value = P::Value;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<P::Value, Error> {
        self.0.parse_ref(command, arg, value)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<P::Value, Error> {
        let text = value.to_str().filter(|_| source == ValueSource::EnvVariable);
        self.parse_ref(command, arg, text.map_or(value, |text| text.trim().as_ref()))
    }
}

/// Trims the value of a flag, which a script may have taken from such a variable.
pub(super) fn trimmed<T, E>(parse: fn(&str) -> Result<T, E>) -> impl Fn(&str) -> Result<T, E> + Clone {
    move |text| parse(text.trim())
}
