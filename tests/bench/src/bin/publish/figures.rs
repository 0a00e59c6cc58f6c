//! Which measurements are published. `tests/bench/run --publish` measures these cases.

use openconsensus_bench::{Parameters, parameters};

/// One row of a table: a metric in one case.
pub(crate) struct Figure {
    pub(crate) benchmark: &'static str,
    pub(crate) label: String,
    pub(crate) case: Parameters,
    pub(crate) metric: &'static str,
    /// The contender to compare with, or the prefix of several, of which the one with the highest value
    /// counts. Without a peer, each contender gets a column.
    pub(crate) peer: Option<&'static str>,
    /// Whether lower is better. The peer with the lowest value then counts.
    pub(crate) is_cost: bool,
    /// Another metric, whose highest value selects the peer instead.
    pub(crate) mode_metric: Option<&'static str>,
    /// Its label in the README, which shows a few wins and losses. The README inverts the ratio of a cost,
    /// so the label must say that.
    pub(crate) headline: Option<&'static str>,
    /// Whether other modes of the first contender, named `NAME, MODE`, get rows too.
    pub(crate) shows_modes: bool,
    /// Whether to show the highest value of all rounds instead of the median.
    pub(crate) shows_max: bool,
}

impl Figure {
    fn new(benchmark: &'static str, case: Parameters, metric: &'static str, label: String) -> Self {
        Self {
            benchmark,
            label,
            case,
            metric,
            peer: None,
            is_cost: false,
            mode_metric: None,
            headline: None,
            shows_modes: false,
            shows_max: false,
        }
    }

    fn against(self, peer: &'static str) -> Self {
        Self { peer: Some(peer), ..self }
    }

    fn cost(self) -> Self {
        Self { is_cost: true, ..self }
    }

    fn in_all_modes(self) -> Self {
        Self { shows_modes: true, ..self }
    }

    fn max_of_rounds(self) -> Self {
        Self { shows_max: true, ..self }
    }

    fn headline(self, label: &'static str) -> Self {
        Self { headline: Some(label), ..self }
    }
}

/// All figures, in the order in which they are shown.
pub(crate) fn all() -> Vec<Figure> {
    [end_to_end(), at_size(), own_rpc(), one_group(), logs(), state_stores(), multi_raft(), scaling()]
        .into_iter()
        .flatten()
        .collect()
}

fn with_clients(what: &str, clients: u64) -> String {
    format!("{what}, {clients} client{}", if clients == 1 { "" } else { "s" })
}

fn end_to_end() -> Vec<Figure> {
    let kv = |benchmark, operation: &str, clients: u64, metric, what| {
        let case = parameters! { operation: operation, clients: clients };
        Figure::new(benchmark, case, metric, with_clients(what, clients)).against("etcd")
    };
    let offered = |metric, quantile| Figure {
        label: format!("{quantile} latency in µs at 2000 puts/s offered (lower is better)"),
        ..kv("etcd_loads", "2000 puts/s offered", 4, metric, "")
    };
    let slowest = |clients| {
        kv("etcd", "put", clients, "max_us", "slowest put in a minute in µs (lower is better)")
            .max_of_rounds()
    };
    let failover =
        |metric, label: &str| Figure::new("failover", parameters! { nodes: 3 }, metric, label.into());
    vec![
        kv("etcd", "put", 1, "keys_per_s", "durable puts/s"),
        kv("etcd", "put", 64, "keys_per_s", "durable puts/s").headline("durable puts/s, 64 clients"),
        kv("etcd", "put", 64, "p99_us", "p99 put latency in µs (lower is better)"),
        slowest(1),
        slowest(64),
        kv("etcd_gets", "linearizable get", 1, "keys_per_s", "linearizable gets/s"),
        kv("etcd_gets", "linearizable get", 64, "keys_per_s", "linearizable gets/s"),
        kv("etcd_loads", "merged puts", 64, "keys_per_s", "puts/s, merged on one stream"),
        kv("etcd_loads", "put", 64, "keys_per_s", "puts/s of 4 KiB"),
        kv("etcd_loads", "put", 64, "p99_us", "p99 latency in µs of 4 KiB puts (lower is better)")
            .cost()
            .headline("p99 latency of 4 KiB puts, 64 clients: etcd's divided by ours"),
        kv("etcd_loads", "put", 4, "keys_per_s", "puts/s of 256 KiB"),
        offered("p50_us", "median"),
        offered("p99_us", "p99"),
        failover("without_writes_ms", "ms from the kill to the next acknowledged write"),
        failover("restart_to_caught_up_ms", "ms from the restart until the node has caught up"),
    ]
}

fn at_size() -> Vec<Figure> {
    let figure = |metric, label: &str| {
        Figure::new("etcd_at_size", parameters! { state_mb: 300 }, metric, label.into())
    };
    vec![
        figure("mb_per_s", "MB/s overwritten, of 6 offered"),
        figure("slowest_put_ms", "slowest small put in ms"),
        figure("peak_disk_mb", "peak disk space of a node in MB"),
        figure("written_per_byte", "bytes that a node writes per byte of values"),
        figure("restart_s", "seconds to restart a killed follower"),
        figure("replace_s", "seconds to fill an empty follower"),
    ]
}

fn own_rpc() -> Vec<Figure> {
    let figure = |case: &str, metric, label: &str| Figure {
        mode_metric: Some("ops_per_s"),
        ..Figure::new("own_rpc", parameters! { case: case }, metric, label.into()).against("openraft")
    };
    let writes = |case, what: &str| figure(case, "ops_per_s", &format!("writes/s over HTTP, {what}"));
    let offered = "median latency in µs, 2 ms fsync, 2000 writes/s offered (lower is better)";
    vec![
        writes("local-1", "1 client"),
        writes("local-64", "64 clients"),
        writes("cloud-1", "2 ms fsync, 1 client"),
        writes("cloud-8", "2 ms fsync, 8 clients"),
        writes("cloud-64", "2 ms fsync, 64 clients")
            .headline("writes/s over HTTP, simulated 2 ms fsync, 64 clients"),
        writes("cloud-64", "2 ms fsync, 64 clients").against("no Raft"),
        writes("remote", "2 ms fsync, 64 clients in another process"),
        writes("distant", "2 ms fsync, 10 ms round trip, 64 clients")
            .headline("the same, with a 10 ms round trip between the nodes"),
        Figure { mode_metric: None, ..figure("offered", "p50_us", offered).cost() },
        writes("vec", "a plain `Vec<u8>` of 1 KiB, 64 clients"),
        writes("struct", "a struct of 1 KiB, 64 clients"),
        writes("struct", "a struct of 1 KiB, 64 clients").against("control"),
        writes("msgpack", "the same struct in MessagePack, 64 clients").in_all_modes(),
        writes("large", "commands of 64 KiB, 8 clients"),
        writes("large", "commands of 64 KiB, 8 clients").against("control"),
        figure("large", "cpu_us", "CPU µs per write of 64 KiB, 8 clients (lower is better)").cost(),
    ]
}

fn one_group() -> Vec<Figure> {
    let cluster = |clients: u64| {
        let case = parameters! { topology: "two threads", payload_bytes: 256, batch: 1, clients: clients };
        Figure::new("memory_cluster", case, "ops_per_s", with_clients("in-memory writes/s", clients))
            .against("openraft")
            .in_all_modes()
    };
    let engine = |batch: u64| {
        let case = parameters! { payload_bytes: 256, batch: batch };
        Figure::new("engine", case, "entries_per_s", format!("engine entries/s, batch size {batch}"))
            .against("raft-rs")
    };
    vec![
        cluster(1),
        cluster(64),
        cluster(1024).headline("in-memory writes/s, 1024 clients"),
        engine(1),
        engine(256),
    ]
}

fn logs() -> Vec<Figure> {
    let mut figures = Vec::new();
    for batch in [1, 256] {
        for peer in ["raw file", "raft-engine", "fjall", "openconsensus on redb"] {
            let label = format!("WAL entries/s, batch size {batch}");
            figures.push(
                Figure::new("log_stores", parameters! { batch: batch }, "entries_per_s", label).against(peer),
            );
        }
    }
    figures
}

fn state_stores() -> Vec<Figure> {
    let figure = |metric, label: &str| {
        Figure::new("state_stores", parameters! { megabytes: 500 }, metric, label.into())
    };
    vec![
        figure("loads_per_s", "puts/s in key order"),
        figure("writes_per_s", "random puts/s"),
        figure("restart_ms", "ms to open the store and read a row"),
        figure("reads_per_s", "random gets/s"),
        figure("snapshot_ms", "ms to build a snapshot"),
        figure("peak_mib", "peak resident memory in MiB"),
    ]
}

fn multi_raft() -> Vec<Figure> {
    let memory = |metric, label: &str| {
        Figure::new("memory_groups", parameters! { groups: 1000 }, metric, label.into())
    };
    let writes = || memory("ops_per_s", "in-memory writes/s, 1000 groups");
    let idle = || memory("idle_replica_kib", "KiB per new, idle replica (lower is better)");
    let mut figures = vec![
        writes().against("raft-rs").in_all_modes().headline("in-memory writes/s, 1000 groups"),
        writes().against("openraft"),
        memory("p99_us", "p99 write latency in µs (lower is better)").against("raft-rs"),
        memory("p99_by_p50", "p99 over median latency (lower is better)").in_all_modes().against("raft-rs"),
        idle().against("raft-rs"),
        idle().against("openraft"),
    ];
    for (metric, what) in [
        ("ops_per_s", "durable writes/s"),
        ("idle_pair_kib_per_s", "idle traffic per pair of hosts in KiB/s"),
        ("hung_to_led_ms", "ms from a disk stall to the last new leader"),
        ("killed_to_led_ms", "ms from a host's kill to the last new leader"),
        ("restart_to_served_ms", "ms from its restart to a read of every group"),
    ] {
        figures.push(Figure::new("many_groups", parameters! { groups: 10_000 }, metric, what.into()));
    }
    figures
}

fn scaling() -> Vec<Figure> {
    let figure = |case, metric, label: &str| Figure::new("scaling", case, metric, label.into());
    let writes = |nodes: u64, payload_bytes: u64, label| {
        figure(parameters! { nodes: nodes, payload_bytes: payload_bytes }, "ops_per_s", label)
    };
    let catch_up =
        |from: &str, label| figure(parameters! { catch_up_from: from, lacking_mib: 128 }, "fed_s", label);
    let import = |metric, label| figure(parameters! { import_mib: 128 }, metric, label);
    let restart = |entries: u64, label| figure(parameters! { log: "wal", entries: entries }, "wall_s", label);
    vec![
        writes(1, 256, "writes/s, 1 node"),
        writes(3, 256, "writes/s, 3 nodes"),
        writes(5, 256, "writes/s, 5 nodes"),
        writes(7, 256, "writes/s, 7 nodes"),
        writes(3, 16, "writes/s of 16 bytes"),
        writes(3, 4 << 10, "writes/s of 4 KiB"),
        writes(3, 64 << 10, "writes/s of 64 KiB, 64 clients"),
        writes(3, 1 << 20, "writes/s of 1 MiB, 16 clients"),
        catch_up("log", "seconds to catch up 128 MiB from the log"),
        catch_up("snapshot", "seconds to catch up 128 MiB from a snapshot"),
        import("import_mib_per_s", "MiB/s of an import of 128 MiB"),
        import("max_during_us", "slowest small write during that import in µs"),
        restart(100_000, "seconds with 100,000 entries"),
        restart(1_000_000, "seconds with 1,000,000 entries"),
    ]
}
