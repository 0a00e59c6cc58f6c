//! Renews a CA's certificate inside a CA file. Its name and key stay, so existing certificates and CRLs remain valid.

use std::fs;
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use yasna::parse_der;

use crate::process::outcome::{Failure, Result, say};

/// Replaces the certificate that has the name and key of `renewed`, if it expires before the Unix time `needed_until`.
/// Fails if the file has no such certificate.
pub(super) fn renew(
    program: &str,
    path: &Path,
    renewed: &rcgen::Certificate,
    needed_until: i64,
) -> Result<()> {
    let failed = |error: io::Error| Failure::negative(format!("cannot renew {}: {error}", path.display()));
    let mut file = super::read_bounded(path).map_err(failed)?;
    let own = Summary::of(renewed.der()).expect("rcgen writes valid certificates");
    let versions = blocks(&file).filter_map(|range| {
        let summary = Summary::of(&CertificateDer::from_pem_slice(&file[range.clone()]).ok()?)?;
        (summary.subject_and_key == own.subject_and_key).then_some((summary.not_after, range))
    });
    let (pem, der) = (renewed.pem(), own.subject_and_key.concat());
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
        Some((not_after, _)) if needed_until <= not_after => {}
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

struct Summary {
    subject_and_key: [Vec<u8>; 2],
    not_after: i64,
}

impl Summary {
    /// `None` unless `der` is a version 3 certificate (RFC 5280, section 4.1).
    fn of(der: &[u8]) -> Option<Self> {
        let fields = |der: &[u8]| parse_der(der, |all| all.collect_sequence_of(|one| one.read_der())).ok();
        let signed = fields(fields(der)?.first()?)?;
        let [_version, _serial, _algorithm, _issuer, validity, subject, key, ..] = &signed[..] else {
            return None;
        };
        let end = fields(validity)?.pop()?;
        let end = parse_der(&end, |time| Ok(*time.read_utctime()?.datetime()))
            .or_else(|_| parse_der(&end, |time| Ok(*time.read_generalized_time()?.datetime())));
        Some(Self { subject_and_key: [subject.clone(), key.clone()], not_after: end.ok()?.unix_timestamp() })
    }
}
