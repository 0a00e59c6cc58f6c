//! Scenario scripts: commands for engines, with the expected output in the same file.
//!
//! Each command is followed by its output. [`check`] replays a file and compares the output.
//!
#![doc = include_str!("scenario/language.md")]

mod changes;
mod clients;
mod commands;
mod faults;
mod forge;
mod interpreter;
mod network;
mod script;
mod selection;
mod setup;
mod show;
mod time;
mod words;

use std::fmt;
use std::path::Path;

use interpreter::Interpreter;
use openconsensus_tests::panics::catch;
use script::Script;

/// The environment variable that makes [`check`] rewrite the expected output.
pub const REWRITE: &str = "REWRITE";

/// Why a script cannot be run: a syntax error, an invalid command, or a violation of Raft's safety
/// properties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptError {
    /// The file name.
    pub file: String,
    /// The line, counted from 1.
    pub line: usize,
    /// What is wrong.
    pub what: String,
    /// How to fix it.
    pub right: String,
}

impl ScriptError {
    fn new(file: &str, line: usize, what: &str, right: &str) -> Self {
        Self { file: file.to_string(), line, what: what.to_string(), right: right.to_string() }
    }
}

impl fmt::Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}: {}", self.file, self.line, self.what, self.right)
    }
}

impl std::error::Error for ScriptError {}

/// A parsed script.
#[derive(Clone, Debug)]
pub struct Scenario {
    script: Script,
}

impl Scenario {
    /// Parses a script. `file` is its name in error messages.
    ///
    /// # Errors
    ///
    /// If the script does not start with a comment, has output without a command, or has no command.
    pub fn parse(file: &str, text: &str) -> Result<Self, ScriptError> {
        Ok(Self { script: Script::parse(file, text)? })
    }

    /// Runs the script, and returns its text with the actual output of each command. The result is
    /// deterministic.
    ///
    /// # Errors
    ///
    /// The first command that is unknown or invalid, or that violates a safety property.
    pub fn play(&self) -> Result<String, ScriptError> {
        let mut interpreter = Interpreter::new();
        let mut outputs = Vec::new();
        for command in self.script.commands() {
            let fail =
                |what: &str, right: &str| ScriptError::new(&self.script.file, command.line, what, right);
            match catch(|| interpreter.play(&command.text)) {
                Ok(Ok(lines)) => outputs.push(lines),
                Ok(Err(error)) => return Err(fail(&error.what, &error.right)),
                Err(panic) => {
                    let so_far: String = interpreter.lines.iter().map(|line| format!("\n  {line}")).collect();
                    let right = format!(
                        "either the engine has a bug, or the script forges an impossible message{so_far}"
                    );
                    return Err(fail(&format!("`{}` breaks: {}", command.text, panic.message), &right));
                }
            }
        }
        Ok(self.script.with_outputs(outputs.into_iter()))
    }

    /// Whether any command has an expected output.
    pub fn expects_anything(&self) -> bool {
        self.script.commands().any(|command| !command.expected.is_empty())
    }
}

/// Runs the script at `path` and compares its output with the expected output in the file. If the environment
/// variable [`REWRITE`] is `1`, updates the expected output instead, and keeps comments and commands.
///
/// # Errors
///
/// A readable message if the file cannot be read or written, the script fails, it expects no output, or its
/// output differs. A script that fails is never rewritten.
pub fn check(path: &Path) -> Result<(), String> {
    let name = path.display().to_string();
    let text = std::fs::read_to_string(path).map_err(|error| format!("{name} cannot be read: {error}"))?;
    let is_rewriting = std::env::var_os(REWRITE).is_some_and(|value| value == "1");
    let actual = compare(&name, &text, is_rewriting)?;
    if is_rewriting && actual != text {
        std::fs::write(path, actual).map_err(|error| format!("{name} cannot be written: {error}"))?;
    }
    Ok(())
}

/// Returns the script with its actual output. Unless `is_rewriting`, it is an error if that differs from
/// `text`.
fn compare(name: &str, text: &str, is_rewriting: bool) -> Result<String, String> {
    let scenario = Scenario::parse(name, text).map_err(|error| error.to_string())?;
    let actual = scenario.play().map_err(|error| error.to_string())?;
    let again = format!("run this test with `{REWRITE}=1` to write the actual output into the file");
    if !is_rewriting && !scenario.expects_anything() {
        return Err(format!("{name}: no output is expected; {again}, then review it"));
    }
    if !is_rewriting && actual != text {
        let difference = script::difference(text, &actual);
        return Err(format!("{name} differs (`-` expected, `+` actual):\n{difference}{again}"));
    }
    Ok(actual)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: &str = "# A story.\nnodes 1..3\n  1,2,3: term 1 commit 1 log 1@1={1,2,3}\ncampaign 1\n";

    #[test]
    fn script_without_expected_output_fails() {
        let error = compare("story.txt", "# A story.\nnodes 1..3\n", false).unwrap_err();
        assert!(
            error.starts_with("story.txt: no output is expected; run this test with `REWRITE=1`"),
            "{error}"
        );
    }

    #[test]
    fn missing_output_is_reported() {
        let error = compare("story.txt", SCRIPT, false).unwrap_err();
        let shown = "    4   campaign 1\n    5 +   1: becomes candidate, term 2, votes for 1\n";
        assert!(error.contains(shown), "{error}");
    }

    #[test]
    fn wrong_output_is_reported_as_a_diff() {
        let right = compare("story.txt", SCRIPT, true).unwrap();
        assert_eq!(compare("story.txt", &right, false), Ok(right.clone()));
        let invalid = right.replace("votes for 1", "votes for 2");
        let error = compare("story.txt", &invalid, false).unwrap_err();
        let shown = "    5 -   1: becomes candidate, term 2, votes for 2\n    \
                     6 +   1: becomes candidate, term 2, votes for 1\n";
        assert!(error.contains(shown), "{error}");
    }

    #[test]
    fn command_without_effect_prints_nothing_changes() {
        let text = compare("story.txt", "# A story.\nfresh 1\ncampaign 1\nsettle\nlog\n", true).unwrap();
        assert!(
            text.ends_with("campaign 1\n  nothing changes\nsettle\n  0 messages\nlog\n  1: empty\n"),
            "{text}"
        );
    }

    #[test]
    fn invalid_script_is_not_rewritten() {
        let error = compare("story.txt", "# A story.\nnodes 1..3\nsing\n", true).unwrap_err();
        assert!(error.starts_with("story.txt:3: `sing` is not a command"), "{error}");
    }
}
