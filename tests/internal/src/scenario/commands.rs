//! The table of commands.

use super::interpreter::Interpreter;
use super::words::{Result, Words};

/// A command of the language.
pub(super) struct Command {
    pub(super) name: &'static str,
    /// The syntax, for error messages.
    pub(super) usage: &'static str,
    /// Whether it only declares state, so that the nodes placed so far need not start yet.
    pub(super) is_setup: bool,
    pub(super) play: fn(&mut Interpreter, &mut Words<'_>) -> Result<()>,
}

const fn command(
    name: &'static str,
    usage: &'static str,
    play: fn(&mut Interpreter, &mut Words<'_>) -> Result<()>,
) -> Command {
    Command { name, usage, is_setup: false, play }
}

const fn setup(
    name: &'static str,
    usage: &'static str,
    play: fn(&mut Interpreter, &mut Words<'_>) -> Result<()>,
) -> Command {
    Command { name, usage, is_setup: true, play }
}

/// All commands, in the order of `language.md`.
pub(super) const COMMANDS: &[Command] = &[
    setup("config", "config KEY=VALUE …", Interpreter::config),
    setup("members", "members {VOTERS & OUTGOING +LEARNERS}", Interpreter::members),
    setup("nodes", "nodes IDS", Interpreter::nodes),
    setup("node", "node ID log TERM TERM{MEMBERS} … [term T] [vote ID] [commit INDEX]", Interpreter::node),
    setup("fresh", "fresh ID [store N]", Interpreter::fresh),
    command("initialize", "initialize ID [cluster N] IDS", Interpreter::initialize),
    command("campaign", "campaign ID", Interpreter::campaign),
    command("elect", "elect ID", Interpreter::elect),
    command("write", "write ID COMMANDS", Interpreter::write),
    command("read", "read ID [by lease]", Interpreter::read),
    command(
        "change",
        "change ID add-learners|promote|demote|remove|set-voters|update-nodes IDS [expecting INDEX@TERM] | \
         change ID set {VOTERS +LEARNERS} [expecting INDEX@TERM]",
        Interpreter::change,
    ),
    command("transfer", "transfer ID [to ID]", Interpreter::transfer),
    command("pause", "pause ID elections|heartbeats", Interpreter::pause),
    command("resume", "resume ID elections|heartbeats", Interpreter::resume),
    command("forget-leader", "forget-leader ID", Interpreter::forget_leader),
    command("compact", "compact ID", Interpreter::compact),
    command("purge", "purge ID INDEX", Interpreter::purge),
    command("deliver", "deliver [together] [SELECTION]", Interpreter::deliver),
    command("settle", "settle [keeping SELECTION | losing SELECTION] [aloud]", Interpreter::settle),
    command("drop", "drop [SELECTION]", Interpreter::drop),
    command("duplicate", "duplicate [SELECTION]", Interpreter::duplicate),
    command("delay", "delay [SELECTION]", Interpreter::delay),
    command("hold", "hold [SELECTION]", Interpreter::hold),
    command("release", "release [SELECTION]", Interpreter::release),
    command("forge", "forge FROM→TO KIND term T … [for store N of cluster N]", Interpreter::forge),
    command("cut", "cut ID ID | cut ID→ID", Interpreter::cut),
    command("isolate", "isolate IDS", Interpreter::isolate),
    command("heal", "heal | heal ID ID | heal ID→ID", Interpreter::heal),
    command("unreachable", "unreachable ID ID", Interpreter::unreachable),
    command("slow", "slow ID disk|machine|building|installing", Interpreter::slow),
    command("fast", "fast ID [disk|machine|building|installing]", Interpreter::fast),
    command("complete", "complete ID [all|together]", Interpreter::complete),
    command("fail", "fail ID disk|building|installing", Interpreter::fail),
    command(
        "crash",
        "crash ID [losing state] [within a write behind hard-state|truncation|purge]",
        Interpreter::crash,
    ),
    command("copy", "copy ID from ID", Interpreter::copy),
    command("damage", "damage ID", Interpreter::damage),
    command("restart", "restart ID", Interpreter::restart),
    command("timeout", "timeout ID", Interpreter::timeout),
    command("tick", "tick MS | tick to MS", Interpreter::tick),
    command(
        "run",
        "run MS | run to MS | run until leader [keeping SELECTION | losing SELECTION] [aloud]",
        Interpreter::run,
    ),
    command("skip", "skip MS", Interpreter::skip),
    command("clock-jump", "clock-jump ID", Interpreter::clock_jump),
    command("state", "state [IDS]", Interpreter::state),
    command("log", "log [IDS]", Interpreter::log),
    command("membership", "membership [IDS]", Interpreter::membership),
    command("disk", "disk [IDS]", Interpreter::disk),
    command("machine", "machine [IDS]", Interpreter::machine),
    command("progress", "progress ID", Interpreter::progress),
    command("lease", "lease ID", Interpreter::lease),
    command("messages", "messages", Interpreter::messages),
    command("requests", "requests", Interpreter::show_requests),
    command("time", "time", Interpreter::time),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_command_is_documented() {
        let language = include_str!("language.md");
        let rows = language.lines().filter_map(|line| line.strip_prefix("| `"));
        let names = rows.flat_map(|row| {
            let cell = row.split(" | ").next().unwrap_or_default().to_string();
            let words = cell
                .split("`, `")
                .map(|usage| usage.split([' ', '`']).next().unwrap_or_default().to_string());
            words.collect::<Vec<_>>()
        });
        let explained: BTreeSet<String> = names.collect();
        for command in COMMANDS {
            assert!(explained.contains(command.name), "language.md does not explain `{}`", command.name);
            assert!(
                command.usage.starts_with(command.name),
                "`{}` is written `{}`",
                command.name,
                command.usage
            );
        }
    }
    #[test]
    fn every_command_is_used_by_a_script() {
        let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
        let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
        let texts: Vec<String> = files.map(|path| std::fs::read_to_string(path).unwrap()).collect();
        let played: BTreeSet<&str> =
            texts.iter().flat_map(|text| text.lines()).filter_map(|line| line.split(' ').next()).collect();
        for command in COMMANDS {
            assert!(played.contains(command.name), "no script plays `{}`", command.name);
        }
    }
}
