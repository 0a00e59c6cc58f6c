//! An operator's commands against real processes.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use cli_common::new_directory::NewDirectory;
use openconsensus_harness::{free_addresses, poll_blocking};
use serde_json::Value;
use tempfile::TempDir;

use crate::data_dir::files;
use crate::host::{Host, SHARDS, TIMEOUT};
use crate::page::get;

struct Site(TempDir);

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let result = poll_blocking(TIMEOUT, Duration::from_millis(100), || holds().ok_or(()));
    assert!(result.is_ok(), "still waiting for {what}");
}

impl Site {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(SHARDS);
        command.current_dir(&self.0).args(line.split_whitespace());
        command
    }

    /// Standard output, or standard error if the command fails.
    fn run(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn ask(&self, host: &Host, line: &str) -> Result<String, String> {
        self.run(&format!("{line} --hosts {}", host.address()))
    }

    fn list(&self, host: &Host, what: &str) -> Vec<Value> {
        self.ask(host, &format!("{what} --json")).map_or_default(|json| serde_json::from_str(&json).unwrap())
    }

    /// Starts a host on a new port.
    fn serve(&self, args: &str, join: Option<&Host>) -> Host {
        let join = join.map_or_else(String::new, |host| format!("--join {}", host.address()));
        let mut command = self.command(&format!(
            "serve {args} {join} --listen 127.0.0.1:0 --metrics 127.0.0.1:0 --dashboard 127.0.0.1:0"
        ));
        let host = Host::spawn(&mut command);
        assert!(host.ready.is_some(), "the host did not start");
        host
    }

    /// Starts host 1 on a new port, so that it admits others. It first bootstraps a deployment, unless `dir`
    /// exists.
    fn first_host(&self, dir: &str) -> Host {
        if !self.0.path().join(dir).exists() {
            drop(self.serve(&format!("1 --data-dir {dir}"), None));
        }
        let address = free_addresses(1).unwrap()[0];
        let line = format!("serve 1 --data-dir {dir} --listen {address} --join {address}");
        Host::spawn(&mut self.command(&line))
    }

    /// Starts or restarts three hosts in the directories `PREFIX1` to `PREFIX3`, and waits until all groups
    /// have three healthy voters.
    fn three_hosts(&self, prefix: &str) -> [Host; 3] {
        let first = self.first_host(&format!("{prefix}1"));
        let [second, third] =
            [2, 3].map(|id| self.serve(&format!("{id} --data-dir {prefix}{id}"), Some(&first)));
        until("replication", || {
            let (hosts, regions) = (self.list(&first, "status"), self.list(&first, "regions"));
            let is_whole = |host: &&Value| {
                host["state"] == "up" && host["regions"] == regions.len() + 1 && host["copying"] == 0
            };
            hosts.iter().filter(is_whole).count() == 3 && !regions.is_empty()
        });
        [first, second, third]
    }

    fn fill(&self, host: &Host) {
        until("the split", || self.ask(host, "split m").is_ok() && self.list(host, "regions").len() == 2);
        until("a commit", || self.ask(host, "txn a=1 z=2").is_ok());
    }

    fn assert_has_data(&self, host: &Host) {
        until("the data", || {
            self.ask(host, "scan").inspect(|pairs| assert_eq!(pairs, "a\t1\nz\t2\n")).is_ok()
        });
    }
}

#[test]
#[ignore = "needs a long run"]
fn a_deployment_survives_new_addresses_on_all_hosts() {
    let site = Site(TempDir::new().unwrap());
    site.fill(&site.three_hosts("")[0]);
    let [first, second, third] = site.three_hosts("");
    site.assert_has_data(&third);
    drop(first);
    until("the dead host to show", || {
        site.list(&second, "status").first().is_some_and(|host| host["state"] == "down")
    });
    site.assert_has_data(&second);
    let metrics = || [&second, &third].map(|host| get(&host.http_address(), "/metrics").1).concat();
    until("the metric", || {
        metrics().lines().any(|line| line.starts_with("shards_regions_degraded") && line.ends_with(" 2"))
    });
    assert!(
        metrics().lines().any(|line| line.starts_with("shards_directory_degraded") && line.ends_with(" 1"))
    );
    let (status, page) = (site.ask(&second, "status").unwrap(), get(&second.nth_address(2), "/store.json").1);
    assert!(status.contains("(the directory) is under-replicated"), "{status}");
    assert!([status, page].iter().all(|text| text.contains("host 1 is unhealthy: it has stopped reporting")));
    until("the leader's diagnosis", || {
        site.list(&second, "regions").first().is_some_and(|region| region["faults"]["1"] == "unreachable")
    });
    site.ask(&second, "removable 2").expect_err("host 1 is down");
    assert_eq!(site.ask(&second, "removable 1 --wait=60").unwrap(), "host 1 can be taken away now\n");
    assert!(site.ask(&second, "drain 1").unwrap_err().contains("no other host can take"));
    let fourth = site.serve("4 --data-dir 4", Some(&second));
    until("health", || get(&fourth.http_address(), "/health").0.contains("200"));
    until("the drain", || site.ask(&second, "drain 1 --wait").is_ok());
    assert_eq!(site.list(&second, "status")[0]["regions"], 0);
}

#[test]
#[ignore = "needs a long run"]
fn one_survivor_of_three_recovers_the_deployment() {
    let site = Site(TempDir::new().unwrap());
    let [first, second, third] = site.three_hosts("");
    drop(third);
    // Every write now needs host 2.
    site.fill(&first);
    drop(first);
    until("the health check to fail", || get(&second.http_address(), "/health").0.contains("503"));
    let (status, cause) = get(&second.nth_address(2), "/store.json");
    assert!(status.contains("503") && cause.contains("quorum"), "{status}: {cause}");
    assert!(site.ask(&second, "status --timeout 1").unwrap_err().contains("quorum"));
    let removable = site.command(&format!("removable 3 --timeout 0.1 --hosts {}", second.address())).output();
    assert_eq!(removable.unwrap().status.code(), Some(3));
    let recover = |dirs| site.run(&format!("recover {dirs} --data-dir new1 --address 127.0.0.1:1"));
    recover("2").expect_err("host 2 is running");
    drop(second);
    drop(site.serve("1 --data-dir other", None));
    assert!(recover("2 other").unwrap_err().contains("belongs to deployment"));
    let before = files(&site.0.path().join("2"));
    recover("2").unwrap();
    assert!(before == files(&site.0.path().join("2")));
    assert!(recover("2").unwrap_err().contains("not empty"));

    let [first, second, _third] = site.three_hosts("new");
    let old = site.serve("3 --data-dir 3", Some(&first));
    let both = format!("get a --hosts {},{}", second.address(), old.address());
    until("the disagreement", || site.run(&both).is_err_and(|error| error.contains("the hosts disagree")));
    drop(first);
    site.assert_has_data(&second);
    site.fill(&second);
}

#[test]
#[ignore = "needs a long run"]
fn a_second_host_with_the_same_id_is_rejected() {
    let site = Site(TempDir::new().unwrap());
    let first = site.first_host("1");
    site.fill(&first);
    let mut twin = site.serve("1 --data-dir twin", Some(&first));
    assert_eq!(twin.exit_code(), Some(5));
    site.assert_has_data(&first);

    let second = site.serve("2 --data-dir 2", Some(&first));
    let is_listed =
        |host: &Host| site.list(&first, "status").iter().any(|listed| listed["address"] == host.address());
    until("the second host", || is_listed(&second));
    drop(second);
    let copy = NewDirectory::create(&site.0.path().join("moved")).unwrap();
    copy.copy(&site.0.path().join("2"), &["log", "regions.redb"]).unwrap();
    copy.finish().unwrap();
    let moved = site.serve("2 --data-dir moved", Some(&first));
    until("the new address", || is_listed(&moved));
    let mut original =
        site.command(&format!("serve 2 --data-dir 2 --listen 127.0.0.1:0 --join {}", first.address()));
    assert_eq!(Host::spawn(&mut original).exit_code(), Some(5));
    until("the moved host", || is_listed(&moved));
}

#[test]
#[ignore = "needs a long run"]
fn a_host_that_does_not_respond_at_its_advertised_address_is_not_listed() {
    let site = Site(TempDir::new().unwrap());
    let first = site.first_host("1");
    site.fill(&first);
    let second = site.serve(&format!("2 --data-dir 2 --advertise {}", first.address()), Some(&first));
    until("the rejection", || get(&second.http_address(), "/health").1.contains("host 1 responds there"));
    assert_eq!(site.list(&first, "status").len(), 1);
    site.assert_has_data(&first);
}

#[test]
#[ignore = "needs a long run"]
fn a_host_without_join_admits_no_other_and_does_not_start_beside_one() {
    let site = Site(TempDir::new().unwrap());
    let first = site.serve("1 --data-dir 1", None);
    let second = site.serve("2 --data-dir 2", Some(&first));
    until("the rejection", || get(&second.http_address(), "/health").1.contains("cannot grow yet"));
    drop((first, second));
    drop(site.three_hosts(""));
    for id in 1..=2 {
        let mut host =
            Host::spawn(&mut site.command(&format!("serve {id} --data-dir {id} --listen 127.0.0.1:0")));
        assert_eq!(host.exit_code(), Some(5));
        assert!(host.stderr().contains("all hosts in --join"), "{}", host.stderr());
    }
}

#[test]
fn first_host_reports_unreachable_advertised_address() {
    let site = Site(TempDir::new().unwrap());
    let [listen, wrong] = &free_addresses(2).unwrap()[..] else { unreachable!() };
    let serve = format!("serve 1 --data-dir 1 --listen {listen} --advertise {wrong} --metrics 127.0.0.1:0");
    let host = Host::spawn(&mut site.command(&serve));
    let cause = format!("host 1 cannot reach itself at {wrong}, check --advertise");
    for command in ["put a 1", "status"] {
        let line = format!("{command} --timeout 0.001 --hosts {listen}");
        until("the cause", || site.run(&line).is_err_and(|error| error.contains(&cause)));
    }
    assert!(get(&host.http_address(), "/health").1.contains(&cause));
}

#[test]
#[ignore = "needs a long run"]
fn the_directory_leader_cannot_list_a_wrong_address_of_its_own() {
    let site = Site(TempDir::new().unwrap());
    let [listen, wrong] = &free_addresses(2).unwrap()[..] else { unreachable!() };
    let serve = format!("serve 1 --data-dir 1 --listen {listen} --metrics 127.0.0.1:0");
    site.fill(&Host::spawn(&mut site.command(&serve)));
    let host = Host::spawn(&mut site.command(&format!("{serve} --advertise {wrong}")));
    until("the rejection", || {
        get(&host.http_address(), "/health").1.contains("the directory cannot reach host 1")
    });
    assert_eq!(site.run(&format!("scan --hosts {listen}")).unwrap(), "a\t1\nz\t2\n");
}

#[test]
#[ignore = "needs a long run"]
fn an_import_outlasts_a_pause_that_exceeds_the_timeout_of_other_commands() {
    let site = Site(TempDir::new().unwrap());
    let host = site.serve("1 --data-dir 1", None);
    let mut import = site.command(&format!("import --batch 1 --hosts {}", host.address()));
    let mut import =
        import.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = import.stdin.take().unwrap();
    writeln!(input, "a\t1").unwrap();
    until("the first pair", || site.ask(&host, "get a").is_ok());
    std::thread::scope(|scope| {
        scope.spawn(|| host.pause_for(Duration::from_secs(16)));
        until("the pause", || site.ask(&host, "get a --timeout 0.001").is_err());
        writeln!(input, "z\t2").unwrap();
    });
    drop(input);
    let output = import.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    site.assert_has_data(&host);
}

#[test]
fn commands_report_unknown_ids() {
    let site = Site(TempDir::new().unwrap());
    let host = site.serve("1 --data-dir 1", None);
    until("the first region", || site.ask(&host, "why 1").is_ok());
    for line in ["why 999", "merge 999", "lead 999 1", "move 999 1 1"] {
        assert_eq!(site.ask(&host, line), Err("shards: region 999 is not known\n".into()), "{line}");
    }
    assert!(site.ask(&host, "move 1 9 1").unwrap_err().contains("no replica on host 9"));
    assert!(site.ask(&host, "move 1 1 1").unwrap_err().contains("already has a replica on host 1"));
    let removable = |args: &str| {
        let output =
            site.command(&format!("removable {args} --json --hosts {}", host.address())).output().unwrap();
        (output.status.code(), serde_json::from_slice::<Value>(&output.stdout).unwrap())
    };
    assert_eq!(removable("9 --wait").1["blockers"][0]["reason"], "host 9 is not known");
    let (code, only) = removable("1 --wait=0.001");
    assert_eq!(
        (code, &only["removable"], &only["blockers"][1]["region"]),
        (Some(1), &false.into(), &1.into())
    );
    assert!(site.ask(&host, "merge 0").unwrap_err().contains("directory"));
}

#[test]
fn empty_hosts_that_join_each_other_name_the_missing_step() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2).unwrap());
    let hosts = [0, 1].map(|at| {
        let line =
            format!("serve {} --listen {} --join {},{}", at + 1, addresses[at], addresses[0], addresses[1]);
        Host::spawn(
            Command::new(SHARDS).args(line.split(' ')).arg("--data-dir").arg(dir.path().join(at.to_string())),
        )
    });
    for host in &hosts {
        until("the advice", || host.stderr().contains("start the first host once without --join"));
    }
}
