//! Renews a CA's certificate inside a CA file. Its name and key stay, so existing certificates and CRLs
//! remain valid.

use std::fs;
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::Path;

use openconsensus_network_grpc::unstable::CertificateSummary;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::process::outcome::{Failure, Result, say};

/// Replaces the certificate that has the name and key of `renewed`, if it expires before the Unix time
/// `needed_until`. Fails if the file has no such certificate.
pub(super) fn renew(
    program: &str,
    path: &Path,
    renewed: &rcgen::Certificate,
    needed_until: i64,
) -> Result<()> {
    let failed = |error: io::Error| Failure::negative(format!("cannot renew {}: {error}", path.display()));
    let mut file = super::read_bounded(path).map_err(failed)?;
    let own = CertificateSummary::of(renewed.der()).expect("rcgen writes valid certificates");
    let versions = blocks(&file).filter_map(|range| {
        let summary = CertificateSummary::of(&CertificateDer::from_pem_slice(&file[range.clone()]).ok()?)?;
        (summary.subject_and_key == own.subject_and_key).then_some((summary.not_after, range))
    });
    let (pem, der) = (renewed.pem(), &own.subject_and_key);
    match versions.max_by_key(|(not_after, _)| *not_after) {
        None if file.windows(der.len()).any(|bytes| bytes == der) => {
            say!("warning: the CA in {} is DER, so it is not renewed", path.display())?;
        }
        None => {
            return Err(Failure::negative(format!(
                "{} has no certificate that matches ca-key.pem: use the two files of one CA from `{program} certs`",
                path.display()
            )));
        }
        Some((not_after, _)) if u64::try_from(needed_until).unwrap_or(0) <= not_after => {}
        Some((_, range)) => {
            file.splice(range, pem.trim_end().bytes());
            replace(path, &file).map_err(failed)?;
            say!("renewed the CA: copy {} to all nodes and clients", path.display())?;
        }
    }
    Ok(())
}

/// The positions of the PEM certificates.
fn blocks(file: &[u8]) -> impl Iterator<Item = Range<usize>> {
    const END: &[u8] = b"-----END CERTIFICATE-----";
    let starts = (0..file.len()).filter(|at| file[*at..].starts_with(b"-----BEGIN CERTIFICATE-----"));
    starts
        .filter_map(|at| Some(at..at + file[at..].windows(END.len()).position(|end| end == END)? + END.len()))
}

/// Atomic, because a running node may read the file.
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = path.canonicalize()?;
    let mut new = tempfile::NamedTempFile::new_in(path.with_file_name(""))?;
    new.write_all(content)?;
    let old = fs::metadata(&path)?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt, fchown};
        fchown(&new, Some(old.uid()), Some(old.gid()))?;
    }
    new.as_file().set_permissions(old.permissions())?;
    new.as_file().sync_all()?;
    new.persist(&path)?;
    openconsensus_store_common::files::sync_dir(&path.with_file_name(""))
}
