//! `kv certs`: a small authority and its certificates, to try out TLS.

mod renewal;

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use openconsensus_network_grpc::Subject;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};

use crate::outcome::{Exit, Failure, Result, say};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How much longer a CA is valid than the first certificates that it signs.
const CA_MARGIN_DAYS: u32 = 3650;

/// `kv certs`.
#[derive(Clone, Debug, Args)]
pub struct CertsArgs {
    /// Output directory. An existing CA in it signs the certificates, and is renewed if it would expire before them
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// The nodes that get a certificate. There is always one for clients
    #[arg(value_name = "ID")]
    nodes: Vec<u64>,
    /// The name of the cluster, which all certificates have
    #[arg(long, env = "KV_CLUSTER", default_value = "kv")]
    cluster: String,
    /// Validity in days
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(..=3650))]
    days: u32,
}

/// Writes the certificates and keys.
///
/// # Errors
///
/// A file cannot be written, or is there already, or the cluster cannot be named in a certificate.
pub fn run(args: &CertsArgs) -> Result<Exit> {
    fs::create_dir_all(&args.folder)?;
    let authority = Authority::open(args)?;
    let mut written = vec!["ca".to_owned()];
    for id in args.nodes.iter().map(u64::to_string) {
        // Nodes ask each other as clients do, too.
        let subjects = [Subject::Node(&id), Subject::AnyNode, Subject::Client];
        written.push(authority.certify(args, &format!("node-{id}"), &subjects)?);
    }
    // It is there when the folder is used again for one more node.
    if !args.folder.join("client.pem").exists() {
        written.push(authority.certify(args, "client", &[Subject::Client])?);
    }
    say!("{}: {}", args.folder.display(), written.join(", "))?;
    Ok(Exit::Done)
}

/// Starts the line of `ca-key.pem` that names the CA. PEM readers skip it.
const SUBJECT: &str = "Subject: CN=";
/// The name of a CA whose key file has no such line.
const FORMER_CA_NAME: &str = "authority of openconsensus";

struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// The one of the folder, or a new one.
    fn open(args: &CertsArgs) -> Result<Self> {
        let key_file = args.folder.join("ca-key.pem");
        let ca_file = args.folder.join("ca.pem");
        let is_new = !key_file.exists();
        if is_new && ca_file.exists() {
            return Err(Failure::negative(format!(
                "{} is missing: copy it there to sign with the CA in ca.pem, or name an empty directory for a new CA",
                key_file.display()
            )));
        }
        let text = if is_new {
            // CRLs are matched by subject, so two CAs that overlap during a rotation need different ones.
            let key = KeyPair::generate().map_err(Failure::negative)?;
            format!("{SUBJECT}openconsensus CA {:016x}\n{}", fastrand::u64(..), key.serialize_pem())
        } else {
            fs::read_to_string(&key_file)?
        };
        let key = KeyPair::from_pem(&text)
            .map_err(|error| Failure::negative(format!("{}: {error}", key_file.display())))?;
        let name = text.lines().find_map(|line| line.strip_prefix(SUBJECT)).unwrap_or(FORMER_CA_NAME);
        let mut params = params(args, name, Vec::new())?;
        let needed_until = params.not_after.unix_timestamp();
        params.not_after += DAY * CA_MARGIN_DAYS;
        params.serial_number = Some(fastrand::u64(1..).into());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(Failure::negative)?;
        if is_new {
            write_new(&key_file, &text)?;
        }
        if !ca_file.exists() {
            write_new(&ca_file, &certificate.pem())?;
        } else {
            renewal::renew(&ca_file, &certificate, needed_until)?;
        }
        Ok(Self(Issuer::new(params, key)))
    }

    /// Writes a certificate and its key, and returns their name.
    fn certify(&self, args: &CertsArgs, name: &str, subjects: &[Subject<'_>]) -> Result<String> {
        let names = subjects.iter().map(|subject| subject.dns_name(&args.cluster));
        let names = names.collect::<std::result::Result<_, _>>().map_err(Failure::usage)?;
        let mut params = params(args, &format!("{name} of {}", args.cluster), names)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if subjects.contains(&Subject::AnyNode) {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate().map_err(Failure::negative)?;
        let certificate = params.signed_by(&key, &self.0).map_err(Failure::negative)?;
        write_new(&args.folder.join(format!("{name}-key.pem")), &key.serialize_pem())?;
        write_new(&args.folder.join(format!("{name}.pem")), &certificate.pem())?;
        Ok(name.to_owned())
    }
}

fn params(args: &CertsArgs, name: &str, names: Vec<String>) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names).map_err(Failure::usage)?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_err(Failure::negative)?;
    let now = date_time_ymd(1970, 1, 1) + now;
    // The clocks of machines differ.
    params.not_before = now - DAY;
    params.not_after = now + DAY * args.days;
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Writes a file that only its owner may read. One that is there stays.
fn write_new(path: &Path, text: &str) -> Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let written = options.open(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::negative(format!("cannot write {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The CA name in a certificate that the CA in `dir` signs.
    fn issuer(dir: &Path) -> Vec<u8> {
        let args = CertsArgs { folder: dir.into(), nodes: Vec::new(), cluster: "kv".into(), days: 1 };
        let (ca, key) = (Authority::open(&args).unwrap(), KeyPair::generate().unwrap());
        let certificate = params(&args, "leaf", Vec::new()).unwrap().signed_by(&key, &ca.0).unwrap();
        let der = certificate.der();
        // The first common name: its OID, the tag of a UTF-8 string, and then the length.
        let at = der.windows(6).position(|bytes| bytes == [6, 3, 0x55, 4, 3, 12]).unwrap() + 6;
        der[at + 1..][..der[at].into()].to_vec()
    }

    #[test]
    fn a_ca_without_its_key_is_rejected_and_gets_no_other_key() {
        let dir = tempfile::tempdir().unwrap();
        issuer(dir.path());
        fs::remove_file(dir.path().join("ca-key.pem")).unwrap();
        let args = CertsArgs { folder: dir.path().into(), nodes: vec![1], cluster: "kv".into(), days: 1 };
        let error = run(&args).unwrap_err().to_string();
        assert!(error.contains("ca-key.pem is missing"), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_new_ca_has_a_unique_name_and_an_existing_one_keeps_its_name() {
        let [one, other, old] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let name = issuer(one.path());
        assert_eq!(issuer(one.path()), name);
        assert_ne!(issuer(other.path()), name);
        fs::write(old.path().join("ca-key.pem"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
        assert_eq!(issuer(old.path()), b"authority of openconsensus");
    }
}
