//! Migration and restore, which replace a whole data directory, survive repeated crashes.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use cli_common::new_directory::{NewDirectory, check_complete};
use openconsensus::{ClusterId, LogId};
use openconsensus_memstore::kv::Kv;

use super::{Acknowledged, Scenario, acknowledge, ensure, scenario_tests};

scenario_tests!(migration, Migration);
scenario_tests!(restore, Restore);

/// Migrates a directory of format 1.
struct Migration;

const GOLDEN: &str = "cluster/node1";

impl Migration {
    fn migrate(root: &Path) -> io::Result<openconsensus_migrate::Report> {
        let mut options = openconsensus_migrate::Options::default();
        options.cluster_id = Some(ClusterId::new(7));
        openconsensus_migrate::migrate::<Kv>(root.join(GOLDEN), &options).map_err(io::Error::other)
    }
}

impl Scenario for Migration {
    fn prepare(root: &Path) -> io::Result<()> {
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../stores/migrate/golden/format-1.tar.gz");
        ensure(
            Command::new("tar").args(["-xzf", archive, GOLDEN]).current_dir(root).status()?.success(),
            "tar failed",
        )
    }

    fn run(root: &Path) -> io::Result<()> {
        Self::migrate(root).map(|_| acknowledge("migration", 1))
    }

    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()> {
        let report = Self::migrate(root)?;
        acknowledged.check("migration", u64::from(!report.was_migrated))?;
        ensure(report.last == LAST, format!("the log ends at {}", report.last))?;
        ensure(report.backup.is_some_and(|old| old.join("state.redb").is_file()), "the old state is gone")
    }
}

const LAST: LogId = LogId::new(2, 12);

/// Fills a new data directory, or completes an interrupted attempt as a server does at startup.
struct Restore;

const FILES: [&str; 3] = ["state", "log/1", "log/2"];

impl Restore {
    /// Returns whether an earlier attempt had committed.
    fn restore(root: &Path) -> io::Result<bool> {
        let dir = root.join("volume/data");
        let was_committed = check_complete(&dir).is_ok() && FILES.iter().any(|name| dir.join(name).exists());
        if !was_committed {
            let new = NewDirectory::create(&dir).map_err(|failure| io::Error::other(failure.text))?;
            fs::create_dir(new.path().join("log"))?;
            for name in FILES {
                fs::write(new.path().join(name), name)?;
            }
            FILES
                .iter()
                .chain(&["log"])
                .try_for_each(|name| File::open(new.path().join(name))?.sync_all())?;
            new.finish().map_err(|failure| io::Error::other(failure.text))?;
        }
        for name in FILES {
            ensure(
                fs::read(dir.join(name)).is_ok_and(|found| found == name.as_bytes()),
                format!("{name} is lost"),
            )?;
        }
        Ok(was_committed)
    }
}

impl Scenario for Restore {
    /// The stores make a copy durable when they open it.
    const IS_COPIED: bool = false;

    fn run(root: &Path) -> io::Result<()> {
        Self::restore(root).map(|_| acknowledge("restore", 1))
    }

    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()> {
        acknowledged.check("restore", Self::restore(root)?.into())
    }
}
