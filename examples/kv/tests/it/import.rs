//! The requests that `kv import` sends, and how it handles each response.

use kv::proto::failure::Kind;

use crate::nodes::{CommandResult, kv_with_input};
use crate::script::{Reply, server};

/// Imports `lines` through the server at `address`.
async fn import(address: &str, args: &[&str], lines: String) -> CommandResult {
    let args: Vec<String> = ["import"].iter().chain(args).map(|arg| (*arg).to_owned()).collect();
    let address = address.to_owned();
    let run = move || {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        kv_with_input(&args, &address, lines.as_bytes())
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

#[tokio::test]
async fn writes_to_one_key_are_never_in_flight_together() {
    let (address, script) = server(vec![]).await;
    let lines = (0..200).map(|number| format!("same{}\t{number}\n", number % 5)).collect();
    import(&address, &["--batch", "2", "--in-flight", "16"], lines).await.ok();
    assert_eq!(script.overlaps(), Vec::<String>::new());
    assert_eq!(script.calls(), 100);
}

#[tokio::test]
async fn writes_to_different_keys_are_pipelined() {
    let (address, script) = server(vec![Reply::Barrier(4)]).await;
    let lines = (0..40).map(|number| format!("key{number}\t{number}\n")).collect();
    // The server responds only when all four batches are in flight.
    import(&address, &["--batch", "10", "--in-flight", "4"], lines).await.ok();
    assert_eq!(script.calls(), 4);
}

#[tokio::test]
async fn batch_with_unknown_outcome_is_retried() {
    let (address, script) = server(vec![Reply::Fails(Kind::Unknown, None)]).await;
    let summary = import(&address, &["--json"], "a\t1\nb\t2\n".into()).await.json();
    assert_eq!(summary["imported"], 2, "{summary}");
    assert_eq!(summary["unknown_retried"], 1, "{summary}");
    assert_eq!(script.calls(), 2);
}

#[tokio::test]
async fn rejected_line_is_sent_once() {
    let (address, script) = server(vec![Reply::Fails(Kind::Refused, None); 2]).await;
    import(&address, &[], "a\t1\n".into()).await.fails(5, "line 1: refused");
    assert_eq!(script.calls(), 1);
}

#[tokio::test]
async fn import_stops_when_cluster_is_unavailable() {
    let (address, _) = server(vec![Reply::Fails(Kind::NotReady, None); 10_000]).await;
    let result = import(&address, &["--timeout", "0.5"], "a\t1\n".into()).await;
    assert!(result.out.contains("imported 0 lines"), "{result:?}");
    result.fails(3, "stopped at line 1");
}

#[tokio::test]
async fn ambiguous_line_names_its_flag_and_writes_nothing() {
    let (address, script) = server(vec![]).await;
    let cases = [
        ("b\tC:\\temp\\new\r\n", "--raw"),
        ("b\tCORP\\tom\n", "--raw"),
        ("b\t\"one\ntwo\"\r\n", "--quotes"),
        ("key\tvalue\n", "--header-lines"),
    ];
    for (line, flag) in cases {
        let result = import(&address, &["--batch", "1"], format!("a\t1\n{line}")).await;
        assert!(result.err.contains("line 2") && result.out.contains("imported 0 lines"), "{result:?}");
        result.fails(1, flag);
    }
    assert_eq!(script.calls(), 0);
    import(&address, &["--raw", "--quotes", "remove"], "a\t\"C:\\temp\"\r\n".into()).await.ok();
}
