//! The log on standard error, whose filter can be changed while the program runs.

use std::sync::OnceLock;

use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt};

use super::outcome::printable;
use super::stderr::LogWriter;

/// The filter of this process.
static FILTER: OnceLock<Handle<Targets, Registry>> = OnceLock::new();

/// Starts logging. A thread writes the lines; while standard error is blocked, those beyond 1 MiB are dropped
/// and counted.
pub fn start(filter: Targets) {
    let (filter, handle) = reload::Layer::new(filter);
    // A process starts logging only once.
    let _ = FILTER.set(handle);
    tracing_subscriber::registry()
        .with(filter)
        .with(
            fmt::layer().with_writer(|| LogWriter).with_ansi(false).event_format(WithName(Format::default())),
        )
        .init();
}

/// Appends `event=NAME` to the line of a named event, so that operators can search for the names in the
/// documentation. Escapes control characters, so that a peer's text can neither steer a terminal nor forge a
/// line.
struct WithName(Format);

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N>
    for WithName
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        let (line, name) = (printable(line.trim_end_matches('\n')), event.metadata().name());
        // `tracing` names all other events `event FILE:LINE`.
        if name.contains(' ') { writeln!(writer, "{line}") } else { writeln!(writer, "{line} event={name}") }
    }
}

/// Parses a log filter: a level, or a comma-separated list that also has `target=level` directives.
///
/// # Errors
///
/// The filter is invalid.
pub fn parse(filter: &str) -> Result<Targets, String> {
    let invalid = |reason: String| format!("log is {filter:?}, which is no filter: {reason}");
    let filter = filter.split(',').map(str::trim).collect::<Vec<_>>().join(",");
    // A mistyped level would parse as a target, and silence all other output.
    let is_level = |part: &str| !part.is_empty() && part.parse::<LevelFilter>().is_ok();
    if let Some(part) = filter.split(',').find(|part| !part.contains('=') && !is_level(part)) {
        return Err(invalid(format!("{part:?} is no level; use, for example, info or openconsensus=info")));
    }
    filter.parse().map_err(|error: ParseError| invalid(error.to_string()))
}

/// The current filter, or an empty string if logging has not started.
pub fn filter() -> String {
    FILTER.get().and_then(|filter| filter.with_current(ToString::to_string).ok()).unwrap_or_default()
}

/// Replaces the filter.
pub fn change(filter: Targets) {
    if let Some(Err(error)) = FILTER.get().map(|handle| handle.reload(filter)) {
        tracing::error!(%error, "cannot change the log filter");
    }
}
