//! Every released command, flag, environment variable, route, JSON key and metric still exists.
//!
//! With `RECORD` set to a directory, the tests write the names that no release has there. They skip a command whose help lacks
//! `--json`; the comparison reports that as missing.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::program::{ACQUIRE, DEADLINE, Program, SMALL, addresses, golden, until};

/// The observed names, each as `place: name`.
#[derive(Default)]
struct Interface(BTreeSet<String>);

impl Interface {
    fn add(&mut self, place: &str, name: &str) {
        self.0.insert(format!("{}: {name}", place.trim()));
    }

    /// Walks the help of every subcommand.
    async fn from_help(program: &Program) -> Self {
        let mut this = Self::default();
        let mut commands = vec![String::new()];
        while let Some(command) = commands.pop() {
            let help = program.run(&format!("{command} -h")).await;
            let place = format!("help{command}");
            let listed = help.lines().skip_while(|line| *line != "Commands:").skip(1);
            let names = listed.map_while(|line| line.split_whitespace().next());
            commands.extend(names.filter(|name| *name != "help").map(|name| format!("{command} {name}")));
            for line in help.lines() {
                for flag in line.split_whitespace().take_while(|word| word.starts_with('-')) {
                    this.add(&place, flag.trim_end_matches(','));
                }
                for (marker, kind) in [("[env: ", "env"), ("[possible values: ", "value")] {
                    let Some((_, rest)) = line.split_once(marker) else { continue };
                    for name in rest.split(['=', ']']).next().unwrap().split(", ") {
                        this.add(&place, &format!("{kind}={name}"));
                    }
                }
            }
        }
        this
    }

    fn offers(&self, command: &str, flag: &str) -> bool {
        self.0.contains(&format!("help {command}: {flag}"))
    }

    fn json(&mut self, place: &str, text: &str) {
        for value in serde_json::Deserializer::from_str(text).into_iter() {
            self.keys(
                &format!("json {place}"),
                "",
                &value.unwrap_or_else(|error| panic!("{place}: {error}: {text}")),
            );
        }
    }

    fn keys(&mut self, place: &str, path: &str, value: &Value) {
        for item in value.as_array().into_iter().flatten() {
            self.keys(place, &format!("{path}[]"), item);
        }
        for (key, item) in value.as_object().into_iter().flatten() {
            let path = format!("{path}.{}", if key.parse::<u64>().is_ok() { "ID" } else { key });
            self.add(place, &path);
            self.keys(place, &path, item);
        }
    }

    /// Retries, because an election or a membership change may be in progress.
    async fn command(&mut self, program: &Program, command: &str, args: &str) {
        if self.offers(command, "--json") {
            let line = format!("{command} {args} --json");
            self.json(command, &until(&line, async || program.try_run(&line).await).await);
        }
    }

    /// For a command that prints JSON lines until it is killed.
    async fn first_line(&mut self, program: &Program, command: &str, args: &str) {
        let mut child = program.command(&format!("{command} {args}")).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        self.json(
            command,
            &tokio::time::timeout(DEADLINE, lines.next_line()).await.unwrap().unwrap().unwrap(),
        );
    }

    /// The routes on the metrics port of a service.
    async fn probes(&mut self, address: &str) {
        for path in ["/", "/live", "/ready", "/readyz", "/health", "/metrics"] {
            self.await_route(address, path).await;
        }
    }

    async fn await_route(&mut self, address: &str, path: &str) {
        until(path, async || {
            self.route("metrics", address, path);
            self.0.contains(&format!("route metrics: {path}")).then_some(()).ok_or("the status is not 200")
        })
        .await;
    }

    /// The commands that read the file `backup`, and the directory `1` of a stopped node.
    async fn offline_commands(&mut self, program: &Program, address: &str) {
        self.command(program, "log inspect", "1 --frames").await;
        self.command(program, "log verify", "1").await;
        self.command(program, "restore", "backup --check").await;
        self.command(program, "restore", &format!("backup --id 7 --address {address} --data-dir restored"))
            .await;
        self.command(
            program,
            "recover",
            &format!("1 --yes --no-fence --address {address} --data-dir recovered"),
        )
        .await;
    }

    fn route(&mut self, port: &str, address: &str, path: &str) {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        if head.split(' ').nth(1) == Some("200") {
            self.add(&format!("route {port}"), path);
        }
        if body.starts_with('{') {
            self.json(path, body);
        } else if path == "/metrics" {
            body.lines().for_each(|line| self.metric(line));
        }
    }

    fn metric(&mut self, line: &str) {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            self.add(&format!("metric {name}"), kind);
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            for (label, value) in labels.split("\",").filter_map(|pair| pair.split_once('=')) {
                self.add(&format!("metric {name}"), &format!("label={label}"));
                // Words are part of the interface; ids, bucket bounds and versions are not.
                let value = value.split('"').nth(1).unwrap();
                if value.chars().all(|c| c.is_ascii_lowercase() || c == '_') {
                    self.add(&format!("metric {name}"), &format!("label={label}:{value}"));
                }
            }
        }
    }

    fn assert_includes(&self, file: &str, releases: &[&str]) {
        let released: String =
            releases.iter().map(|release| fs::read_to_string(golden(release).join(file)).unwrap()).collect();
        if let Some(directory) = std::env::var_os("RECORD") {
            let mut file = fs::File::create_new(Path::new(&directory).join(file)).unwrap();
            let known: BTreeSet<&str> = released.lines().collect();
            let added = self.0.iter().filter(|line| !known.contains(line.as_str()));
            added.for_each(|line| writeln!(file, "{line}").unwrap());
            return;
        }
        let missing: Vec<_> =
            released.lines().filter(|line| !line.starts_with('#') && !self.0.contains(*line)).collect();
        assert!(missing.is_empty(), "released, and now missing: {missing:#?}");
    }
}

#[tokio::test]
async fn kv_keeps_its_interface() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("pairs.tsv"), "b\t1\nc\t2\n").unwrap();
    let kv = Program::from_env("KV", directory.path());
    let mut seen = Interface::from_help(&kv).await;
    let [first, second, third, metrics, dashboard] = addresses();
    let has_dashboard = seen.offers("serve", "--dashboard");
    let common = "--json --log-segment-bytes 1048576 --election-timeout-ms 2000";
    let page = if has_dashboard { format!("--dashboard {dashboard}") } else { String::new() };
    let mut leader = kv
        .serve("1", &format!("{common} --id 1 --listen {first} --init 1={first} --metrics {metrics} {page}"))
        .await;
    let _second = kv.serve("2", &format!("{common} --id 2 --listen {second} --join")).await;
    let _third = kv.serve("3", &format!("{common} --id 3 --listen {third} --join")).await;
    seen.json("serve", &leader.ready);

    for (command, args) in [
        ("put", "a 1"),
        ("member add", &format!("2={second} --wait 60")),
        ("member promote", "2"),
        ("member address", &format!("2={}", second.replace("127.0.0.1", "localhost"))),
        ("member list", ""),
        ("put", &format!("a {}", "long".repeat(20))),
        ("put", "a ff --hex"),
        ("get", "a"),
        ("put", "a 2"),
        ("get", "a"),
        ("cas", "a --expect 2 --set 3"),
        ("delete", "a"),
        ("import", "pairs.tsv"),
        ("scan", ""),
        ("bench", "--count 100 --clients 2 --read-share 0.5"),
        ("snapshot", ""),
        ("purge", "2"),
        ("config show", ""),
        ("config set", "snapshot-after=5000"),
        ("zones set", "a 1 2"),
        ("zones require", "1"),
        ("zones show", ""),
        ("compare", ""),
        ("backup", "backup"),
        ("status", ""),
        ("zones unset", "1 2"),
    ] {
        seen.command(&kv, command, &format!("{args} --endpoints {first}")).await;
    }
    seen.json("export", &kv.run(&format!("export --format jsonl --prefix c --endpoints {first}")).await);
    if seen.offers("watch", "--json") {
        seen.first_line(&kv, "watch", &format!("a --after 1 --json --endpoints {first}")).await;
    }
    seen.probes(&metrics).await;
    if has_dashboard {
        seen.route("dashboard", &dashboard, "/");
        seen.route("dashboard", &dashboard, "/cluster.json");
    }
    for (command, args) in [
        ("elections pause", ""),
        ("elections resume", ""),
        ("heartbeats pause", ""),
        ("heartbeats resume", ""),
        ("transfer", "2"),
        ("forget-leader", ""),
        ("transfer", "1"),
        ("campaign", ""),
        ("member demote", "2"),
        ("member replace", &format!("2 3={third}")),
        ("member remove", if seen.offers("member replace", "--json") { "3" } else { "2" }),
    ] {
        seen.command(&kv, command, &format!("{args} --endpoints {first}")).await;
    }
    leader.stop().await;
    seen.offline_commands(&kv, &first).await;
    seen.json("demo", &kv.run("demo --json --lines 3000 --clients 16 --kills 1").await);
    seen.assert_includes(
        "kv.txt",
        &["207718a", "d9c9af3", "5a74f3f", "4aa9991", "c7a456d", "df0c0f0", "6790a9c", "ab677ea", "e46b31e"],
    );
}

#[tokio::test]
async fn lease_keeps_its_interface() {
    let directory = tempfile::tempdir().unwrap();
    let lease = Program::from_env("LEASE", directory.path());
    let mut seen = Interface::from_help(&lease).await;
    let [first, second, third, metrics, dashboard] = addresses();
    let common = format!("--json --election-timeout-ms 2000 {SMALL}");
    let pages = format!("--metrics {metrics} --dashboard {dashboard}");
    let mut leader =
        lease.serve("1", &format!("{common} --id 1 --listen {first} --init 1={first} {pages}")).await;
    let _second = lease.serve("2", &format!("{common} --id 2 --listen {second} --join")).await;
    let _witness = lease.serve("3", &format!("{common} --id 3 --listen {third} --join --witness")).await;
    seen.json("serve", &leader.ready);

    let endpoints = format!("--endpoints {first}");
    let release = r#"{"Release":{"name":"a","holder":"h"}}"#;
    for (command, json) in
        [("write", r#""Expire""#), ("write", ACQUIRE), ("query", r#""a""#), ("write", release)]
    {
        seen.json(command, &lease.run(&format!("{command} {json} {endpoints} --timeout 60")).await);
    }
    seen.first_line(&lease, "subscribe", &format!("--after 1 {endpoints}")).await;
    for (command, args) in [
        ("member add", &*format!("2={second} --wait 60")),
        ("member add", &format!("3={third} --wait 60")),
        ("member promote", "2 3"),
        ("member list", ""),
        ("zones set", "a 1"),
        ("zones set", "b 2"),
        ("zones require", "2"),
        ("zones show", ""),
        ("compare", ""),
        ("backup", "backup"),
        ("snapshot", ""),
        ("purge", "2"),
        ("config show", ""),
        ("config set", "snapshot-after=5000"),
        ("status", ""),
    ] {
        seen.command(&lease, command, &format!("{args} {endpoints}")).await;
    }
    seen.probes(&metrics).await;
    seen.route("dashboard", &dashboard, "/");
    seen.route("dashboard", &dashboard, "/cluster.json");
    for (command, args) in [("member demote", "3"), ("member remove", "3"), ("transfer", "2")] {
        seen.command(&lease, command, &format!("{args} {endpoints}")).await;
    }
    leader.stop().await;
    seen.offline_commands(&lease, &first).await;
    seen.assert_includes("lease.txt", &["207718a", "d9c9af3", "5a74f3f", "4aa9991", "c7a456d", "df0c0f0"]);
}

#[tokio::test]
async fn shards_keeps_its_interface() {
    let directory = tempfile::tempdir().unwrap();
    let shards = Program::from_env("SHARDS", directory.path());
    let mut seen = Interface::from_help(&shards).await;
    let [address, dashboard, metrics] = addresses();
    let serve = format!("1 --listen {address} --dashboard {dashboard} --metrics {metrics}");
    let _host = shards.serve("1", &serve).await;
    let hosts = format!("--hosts {address}");
    shards.run(&format!("put a 1 {hosts}")).await;
    shards.run(&format!("split m {hosts}")).await;
    fs::write(directory.path().join("pairs.tsv"), "b\t1\nz\t2\n").unwrap();
    seen.command(&shards, "import", &format!("pairs.tsv {hosts}")).await;
    seen.json("export", &shards.run(&format!("export --format jsonl {hosts}")).await);
    seen.command(&shards, "status", &hosts).await;
    seen.command(&shards, "regions", &hosts).await;
    seen.route("dashboard", &dashboard, "/");
    seen.route("dashboard", &dashboard, "/store.json");
    // It fails until the directory has received the host's first report.
    seen.await_route(&metrics, "/health").await;
    seen.route("metrics", &metrics, "/");
    seen.route("metrics", &metrics, "/metrics");
    seen.assert_includes("shards.txt", &["207718a", "c7a456d", "df0c0f0", "6790a9c", "ab677ea"]);
}
