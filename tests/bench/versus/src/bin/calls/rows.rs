//! The rows of the published table.

use openconsensus_bench::Failure;
use openconsensus_versus::session_rows::Keeping;

use crate::clients::Call;
use crate::library::{Nodes, Plan};
use crate::networks::Network;
use crate::service::Client;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    /// Selects the row on the command line.
    pub(crate) name: &'static str,
    /// Rows with the same setup are adjacent, and are compared with the first of them.
    pub(crate) setup: &'static str,
    pub(crate) call: &'static str,
    pub(crate) work: Work,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    Library(Plan),
    Snapshots,
    Service(Client),
}

impl Row {
    pub(crate) fn error(&self, cause: &Failure) -> Failure {
        format!("{}: {cause}", self.name).into()
    }
}

const ON_LEADER: Nodes = one_group(false, 0, Keeping::InMemory);
const WRITE: Plan =
    Plan { nodes: ON_LEADER, call: Call::Write, clients: 64, warm_up: 3200, operations: 12_800 };
const SESSIONS: Plan = Plan { call: Call::OwnSession, ..WRITE };
const STORED_ROWS: Plan = Plan { nodes: one_group(false, 0, Keeping::Rows), ..SESSIONS };
const LARGE_RESPONSES: Plan = Plan { nodes: one_group(false, 1 << 10, Keeping::InMemory), ..SESSIONS };
const FORWARDED: Plan = Plan { nodes: one_group(true, 0, Keeping::InMemory), ..WRITE };

pub(crate) const ROWS: &[Row] = &[
    group("write", "`write`", WRITE),
    group("many", "`write_many` of 100", Plan { call: Call::WriteMany, ..WRITE }),
    group("stream", "`write_stream` of 100", Plan { call: Call::WriteStream, ..WRITE }),
    group("if-term", "`write_if` with a term", Plan { call: Call::WriteIfTerm, ..WRITE }),
    group("committed", "`write_until_committed`", Plan { call: Call::WriteUntilCommitted, ..WRITE }),
    group("forwarded", "`write` on a follower", FORWARDED),
    group("shared-session", "one shared session", Plan { call: Call::SharedSession, ..WRITE }),
    group("own-session", "a session for each client", SESSIONS),
    group("stored-rows", "the same, if the state machine stores rows", STORED_ROWS),
    group("large-responses", "a session for each client, with responses of 1 KiB", LARGE_RESPONSES),
    group("new-session", "a new session for each write", Plan { call: Call::NewSession, ..WRITE }),
    group("read", "linearizable read", Plan { call: Call::Read, ..WRITE }),
    group("lease-read", "lease read", Plan { call: Call::LeaseRead, ..WRITE }),
    group("local-read", "local read", Plan { call: Call::LocalRead, ..WRITE }),
    groups("groups", "`write`", Network::Direct, false),
    groups("groups-grpc", "over gRPC", Network::Grpc, false),
    groups("groups-bytes", "over `ByteNetwork`", Network::Bytes, false),
    groups("groups-watched", "with a metrics watcher on each replica", Network::Direct, true),
    map("map", "`Session::write` of 32 bytes", 32, 6400),
    map("map-large-values", "values and responses of 16 KiB", 16 << 10, 640),
    Row {
        name: "map-large",
        setup: "a million keys",
        call: "`Session::write` of 32 bytes",
        work: Work::Snapshots,
    },
    service("rust-put", "put, Rust client", Client::RustPut),
    service("rust-get", "linearizable get, Rust client", Client::RustGet),
    service("python-put", "put, Python client", Client::PythonPut),
    service("import", "a line of an `import` of 30,000", Client::Import { lines: 30_000 }),
    service("import-large", "a line of an `import` of 300,000", Client::Import { lines: 300_000 }),
];

const fn one_group(calls_follower: bool, response_bytes: u32, keeping: Keeping) -> Nodes {
    Nodes::Group { calls_follower, response_bytes, keeping }
}

const fn group(name: &'static str, call: &'static str, plan: Plan) -> Row {
    Row { name, setup: "one group", call, work: Work::Library(plan) }
}

const fn groups(name: &'static str, call: &'static str, network: Network, is_watched: bool) -> Row {
    let nodes = Nodes::Groups { count: 1000, network, is_watched };
    // In virtual time, that spans a whole window of batched applies and metrics.
    let plan = Plan { nodes, call: Call::Write, clients: 384, warm_up: 12_000, operations: 12_000 };
    Row { name, setup: "1000 groups", call, work: Work::Library(plan) }
}

const fn map(name: &'static str, call: &'static str, value_bytes: usize, operations: u64) -> Row {
    let plan = Plan { nodes: Nodes::Map { value_bytes }, warm_up: operations / 2, operations, ..SESSIONS };
    Row { name, setup: "the README's map", call, work: Work::Library(plan) }
}

const fn service(name: &'static str, call: &'static str, client: Client) -> Row {
    Row { name, setup: "`kv`", call, work: Work::Service(client) }
}
