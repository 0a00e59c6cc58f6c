//! The stores pass the conformance suite, and the processes survive the loss of a host.

mod processes;

use std::io;

use openconsensus::{GroupId, Groups};
use openconsensus_tests::conformance::{GroupsFactory, Samples, check_groups};
use openconsensus_tests::disk::Disk;
use openconsensus_wal::WalOptions;
use sqlite_cluster::{App, Put, state::State};
use sqlite_groups::Stores;

openconsensus_tests::intercept_io!();

const KEYS: u64 = 5;

struct Hosts;

impl Samples<App> for Hosts {
    fn command(&self, number: u64, bytes: usize) -> Put {
        Put { key: (number % KEYS).to_string(), value: number.to_string() + &".".repeat(bytes) }
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        format!("node-{number}.invalid:7000")
    }
}

impl GroupsFactory<App> for Hosts {
    type Disk = Disk;
    type Groups = Stores;

    fn disk(&self) -> Disk {
        Disk::new()
    }

    async fn open(&self, disk: &Disk) -> io::Result<Stores> {
        // Each crash image copies the segments.
        let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
        sqlite_groups::open(disk.path(), 1, &options)
    }

    async fn contents(&self, state: &mut State) -> io::Result<Vec<u8>> {
        let pairs = futures::future::try_join_all((0..KEYS).map(|key| state.get(key.to_string()))).await?;
        Ok(format!("{pairs:?}").into())
    }

    fn application_data(&self, group: GroupId, _: u64) -> Vec<u8> {
        format!("tenant{}", group % 2).into()
    }

    fn crashed(&self, disk: &Disk) -> Option<Disk> {
        Some(disk.crashed())
    }

    fn loses_unsynced_data(&self) -> bool {
        Disk::loses_unsynced_data()
    }

    fn crashes(&self, disk: &Disk) -> Vec<Disk> {
        disk.crashes()
    }
}

#[tokio::test]
async fn stores_conform() {
    check_groups(&Hosts).await.assert_passed();
}

/// The suite would miss files that no later node opens.
#[tokio::test]
async fn crash_during_a_removal_keeps_the_database_or_leaves_no_file() {
    let disk = Disk::new();
    let stores = Hosts.open(&disk).await.unwrap();
    drop(stores.open_with_data(7, 1, b"acme").await.unwrap());
    disk.crashes();
    stores.remove(7).await.unwrap();
    let mut unfinished = 0;
    for image in disk.crashes() {
        let stores = Hosts.open(&image).await.unwrap();
        for group in stores.unfinished_removals().await.unwrap() {
            stores.remove(group).await.unwrap();
            unfinished += 1;
        }
        let is_kept = stores.load().await.unwrap() == [(7, 1)];
        assert_eq!(image.path().join("tenants/acme/7-1").exists(), is_kept);
        assert_eq!(stores.was_removed(7, 1), !is_kept);
    }
    assert!(0 < unfinished || !Disk::loses_unsynced_data());
}
