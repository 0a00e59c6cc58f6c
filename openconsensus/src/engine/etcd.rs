//! The methods and messages of etcd/raft, mapped to this API.
//!
#![doc = include_str!("etcd.md")]

#[cfg(doc)]
use super::{Apply, Effects, Engine, Input, LogWrite, Recovered, Reply, SnapshotEffect};
#[cfg(doc)]
use crate::message::Body;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// The module documentation, which has the tables.
    fn tables() -> &'static str {
        include_str!("etcd.md")
    }

    /// The first cell of every row of a table.
    fn rows() -> BTreeSet<&'static str> {
        tables().lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next()).collect()
    }

    /// The variants of an enum, read from its source.
    fn variants(source: &str, name: &str) -> Vec<String> {
        let (_, body) =
            source.split_once(&format!("pub enum {name}<C: TypeConfig> {{\n")).expect("the enum is declared");
        let (body, _) = body.split_once("\n}").expect("the enum has a closing brace");
        let declared = body.lines().filter_map(|line| line.strip_prefix("    "));
        let named = declared.filter(|line| line.starts_with(char::is_uppercase));
        named.map(|line| line.chars().take_while(char::is_ascii_alphanumeric).collect()).collect()
    }

    #[test]
    fn every_method_of_the_node_interface_has_its_row() {
        const METHODS: [&str; 15] = [
            "Tick",
            "Campaign",
            "Propose",
            "ProposeConfChange",
            "Step",
            "Ready",
            "Advance",
            "ApplyConfChange",
            "TransferLeadership",
            "ForgetLeader",
            "ReadIndex",
            "Status",
            "ReportUnreachable",
            "ReportSnapshot",
            "Stop",
        ];
        let rows = rows();
        for method in METHODS {
            assert!(rows.contains(format!("`{method}`").as_str()), "the table lacks a row for {method}");
        }
    }

    #[test]
    fn every_message_has_its_row() {
        const MESSAGES: [&str; 24] = [
            "Hup",
            "Beat",
            "Prop",
            "App",
            "AppResp",
            "Vote",
            "VoteResp",
            "Snap",
            "Heartbeat",
            "HeartbeatResp",
            "Unreachable",
            "SnapStatus",
            "CheckQuorum",
            "TransferLeader",
            "TimeoutNow",
            "ReadIndex",
            "ReadIndexResp",
            "PreVote",
            "PreVoteResp",
            "StorageAppend",
            "StorageAppendResp",
            "StorageApply",
            "StorageApplyResp",
            "ForgetLeader",
        ];
        let rows = rows();
        for message in MESSAGES {
            assert!(
                rows.contains(format!("`Msg{message}`").as_str()),
                "the table lacks a row for Msg{message}"
            );
        }
    }

    #[test]
    fn every_input_and_body_is_listed() {
        let inputs = variants(include_str!("input.rs"), "Input");
        let bodies = variants(include_str!("../message.rs"), "Body");
        // Check that the parser finds variants at all.
        assert!(
            ["Timeout", "Receive", "SnapshotInstalled"].iter().all(|name| inputs.iter().any(|i| i == name))
        );
        assert!(["VoteRequest", "TimeoutNow"].iter().all(|name| bodies.iter().any(|body| body == name)));
        let named = |kind: &str, name: &String| tables().contains(&format!("`{kind}::{name}`"));
        let inputs: Vec<_> = inputs.iter().filter(|name| !named("Input", name)).collect();
        let bodies: Vec<_> = bodies.iter().filter(|name| !named("Body", name)).collect();
        assert!(inputs.is_empty(), "the tables lack the inputs {inputs:?}");
        assert!(bodies.is_empty(), "the tables lack the messages {bodies:?}");
    }
}
