//! Backup and restore between real processes.

use std::fs;
use std::path::Path;
use std::process::Command;

use shards::client::Restore;
use shards::grpc::Grpc;

use crate::host::{Host, SHARDS};

fn serve(dir: &Path) -> Host {
    Host::spawn(Command::new(SHARDS).args(["serve", "1", "--listen", "127.0.0.1:0", "--data-dir"]).arg(dir))
}

#[tokio::test]
async fn a_backup_restores_every_pair_and_a_bad_restore_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = ["old", "new"].map(|name| serve(&dir.path().join(name)));
    let [old, new] = hosts.each_ref().map(Host::address);
    let run = |host: &str, line: &str| {
        let output = Command::new(SHARDS)
            .args(line.split(' '))
            .env("SHARDS_HOSTS", host)
            .current_dir(&dir)
            .output()
            .unwrap();
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    };
    let [source, target] = [&old, &new].map(|host| Grpc::default().client(vec![host.clone()]));
    let pairs: Vec<_> =
        (0..1100_u16).map(|n| (n.to_be_bytes().to_vec(), vec![n as u8; usize::from(n % 3)])).collect();
    source.put_all(pairs.iter().cloned().map(|(key, value)| (key, Some(value))).collect()).await.unwrap();
    run(&old, "backup whole").unwrap();
    assert!(run(&old, "verify-backup whole").unwrap().contains("1100 pairs"));

    let bytes = fs::read(dir.path().join("whole")).unwrap();
    fs::write(dir.path().join("torn"), &bytes[..bytes.len() - 1]).unwrap();
    assert!(run(&new, "restore torn").unwrap_err().contains("truncated"));
    assert_eq!(target.scan(b"", b"", 1).await.unwrap(), []);

    run(&new, "restore whole").unwrap();
    assert!(target.scan(b"", b"", usize::MAX).await.unwrap() == pairs);
    target.put(&[0, 1], None).await.unwrap();
    assert!(run(&new, "restore whole").unwrap_err().contains("not empty"));
    assert_eq!(target.get(&[0, 1]).await, Ok(None));
    drop(Restore::begin(target.clone()).await.unwrap());
    for line in ["get a", "backup partial", "restore whole"] {
        assert!(run(&new, line).unwrap_err().contains("a restore has not finished"), "{line}");
    }
    assert!(!dir.path().join("partial").exists());
    run(&new, "restore whole --overwrite").unwrap();
    assert_eq!(target.get(&[0, 1]).await, Ok(Some(vec![1])));

    // A backup replaces only one of the same deployment.
    let read = |name: &str| fs::read(dir.path().join(name)).unwrap();
    assert!(run(&new, "backup whole").unwrap_err().contains("belong to another"));
    assert_eq!(read("whole"), bytes);
    run(&old, "backup whole").unwrap();
    fs::write(dir.path().join("notes"), "text").unwrap();
    assert!(run(&old, "backup notes").unwrap_err().contains("cannot be read as a backup"));
    assert_eq!(read("notes"), b"text");
    let without_id = include_bytes!("../golden/backup-1.bin");
    fs::write(dir.path().join("earlier"), without_id).unwrap();
    run(&old, "backup earlier").unwrap();
    assert_eq!(read("earlier.format-1"), without_id);
}
