//! `check_upgrade`: finds commands that would stop a node in a rolling upgrade or a rollback.

use openconsensus::{CodecError, EntryCodec, TypeConfig};

use crate::application::TypesOf;
use crate::process::outcome::{Failure, Result};
use crate::{Application, CommandOf, Store};

type CodecOf<A> = <<A as Application>::Store as Store>::Codec;

/// Checks that the releases `Old` and `New` of an application can share a log. It starts no node.
///
/// Pass a command of each variant of `Old` as `old`, and one with each new variant or field in use as `new`.
/// Use extreme values, because a small one hides a wider type. Then:
///
/// * `New` must decode each old command, and encode it again so that `Old` decodes it.
/// * `Old` must decode each new command, unless its [version](TypeConfig::command_version) makes the leader
///   hold it back.
///
/// # Errors
///
/// The first command that breaks a rule, with the cause. Also if the schemas do not match, or `old` is empty.
pub fn check_upgrade<Old: Application, New: Application>(
    old: &[CommandOf<Old>],
    new: &[CommandOf<New>],
) -> Result<()> {
    if old.is_empty() {
        return Err(Failure::usage("there is nothing to check: pass a command of each old variant"));
    }
    let (old_schema, new_schema) = (TypesOf::<Old>::SCHEMA, TypesOf::<New>::SCHEMA);
    let mismatch = |error| Failure::refused(format!("old and new nodes would reject each other: {error}"));
    new_schema.check_peer(&old_schema).map_err(mismatch)?;
    for command in old {
        let replayed = send::<Old, New>(command).map_err(|error| stops("new", command, &error))?;
        let version = TypesOf::<New>::command_version(&replayed);
        if old_schema.newest() < version {
            return Err(Failure::refused(format!(
                "the old command {command:?} now has version {version}, so it would fail during the rollout and prevent a rollback"
            )));
        }
        send::<New, Old>(&replayed).map_err(|error| stops("old", &replayed, &error))?;
    }
    for command in new {
        send::<New, New>(command).map_err(|error| stops("new", command, &error))?;
        if TypesOf::<New>::command_version(command) <= old_schema.newest() {
            send::<New, Old>(command).map_err(|error| needs_version(stops("old", command, &error)))?;
        }
    }
    Ok(())
}

/// What a node of `To` reads from a log that a leader of `From` has written.
fn send<From: Application, To: Application>(command: &CommandOf<From>) -> Result<CommandOf<To>, CodecError> {
    let mut bytes = Vec::new();
    <CodecOf<From> as EntryCodec<TypesOf<From>>>::encode_command(command, &mut bytes)?;
    <CodecOf<To> as EntryCodec<TypesOf<To>>>::decode_command(bytes.into())
}

fn needs_version(mut failure: Failure) -> Failure {
    failure.text += "; give the command a new schema version, in both `SCHEMA` and `command_version`";
    failure
}

fn stops(nodes: &str, command: &dyn std::fmt::Debug, error: &CodecError) -> Failure {
    Failure::refused(format!("the command {command:?} would stop {nodes} nodes: {error}"))
}
