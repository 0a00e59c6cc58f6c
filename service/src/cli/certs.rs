//! `certs`: a small CA and its certificates, to try out TLS.

mod renewal;

use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use clap::builder::StringValueParser;
use openconsensus_network_grpc::{Subject, admin_dns_name};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};

use super::env_name;
use super::values::Variable;
use crate::Program;
use crate::process::outcome::{Exit, Failure, Result, say};

const DAY: Duration = Duration::from_hours(24);
/// How much longer a CA is valid than the first certificates that it signs.
const CA_MARGIN_DAYS: u32 = 3650;

/// `certs`.
#[derive(Clone, Debug, Args)]
pub struct CertsArgs<P: Program> {
    /// Output directory. An existing CA in it signs the certificates, and is renewed if it would expire
    /// before them
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// The nodes that get a certificate. Without ids, all nodes share node.pem. There are always client.pem
    /// and admin.pem
    #[arg(value_name = "ID", value_delimiter = ',')]
    nodes: Vec<u64>,
    /// The name of the cluster, which all certificates have
    #[arg(long, env = env_name::<P>("CLUSTER"), default_value = P::PROFILE.name(), value_parser = Variable(StringValueParser::new()))]
    cluster: String,
    /// Validity in days
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(..=3650))]
    days: u32,
    #[arg(skip)]
    program: PhantomData<fn() -> P>,
}

/// The flags, independent of the program's type.
struct Request<'a> {
    program: &'a str,
    dir: &'a Path,
    cluster: &'a str,
    days: u32,
}

/// Writes the certificates and keys. Keeps those that exist.
///
/// # Errors
///
/// A file cannot be written, a key lacks its certificate, or the cluster name is invalid in a certificate.
pub fn certs<P: Program>(args: &CertsArgs<P>) -> Result<Exit> {
    let CertsArgs { dir, nodes, cluster, days, .. } = args;
    run(&Request { program: P::PROFILE.name(), dir, cluster, days: *days }, nodes)
}

fn run(args: &Request<'_>, nodes: &[u64]) -> Result<Exit> {
    let dns_name = |subject: Subject<'_>| subject.dns_name(args.cluster).map_err(Failure::usage);
    let (any_node, client) = (dns_name(Subject::AnyNode)?, dns_name(Subject::Client)?);
    let admin = admin_dns_name(args.cluster).map_err(Failure::usage)?;
    fs::create_dir_all(args.dir)
        .map_err(|error| Failure::negative(format!("cannot create {}: {error}", args.dir.display())))?;
    let ca = Ca::open(args)?;
    let mut wanted = Vec::new();
    // Nodes call each other as clients too.
    for id in nodes.iter().map(u64::to_string) {
        let names = vec![dns_name(Subject::Node(&id))?, any_node.clone(), client.clone()];
        wanted.push((format!("node-{id}"), names));
    }
    let shared = nodes.is_empty().then(|| ("node", vec![any_node, client.clone()]));
    let others = [("client", vec![client.clone()]), ("admin", vec![admin, client])];
    wanted.extend(shared.into_iter().chain(others).map(|(name, names)| (name.to_owned(), names)));
    let (mut written, mut kept) = (vec!["ca".to_owned()], Vec::new());
    for (name, names) in wanted {
        // A later run adds a node, or replaces a certificate that was deleted.
        if args.dir.join(format!("{name}.pem")).exists() {
            kept.push(name);
        } else {
            ca.issue(args, &name, names)?;
            written.push(name);
        }
    }
    say!("{}: {}", args.dir.display(), written.join(", "))?;
    if !kept.is_empty() {
        say!("kept as they are: {}; to replace a certificate, delete it and its key", kept.join(", "))?;
    }
    Ok(Exit::Done)
}

/// Reads a file of the CA, up to the size that a node accepts.
fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    const FILE_BYTES_MAX: u64 = 64 << 20;
    let mut bytes = Vec::new();
    if FILE_BYTES_MAX < fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 {
        return Err(io::Error::other(format!("a TLS file may have at most {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

/// Starts the line of `ca-key.pem` that names the CA. PEM readers skip it.
const SUBJECT: &str = "Subject: CN=";
/// The name of a CA whose key file has no such line.
const FORMER_CA_NAME: &str = "authority of openconsensus";

struct Ca(Issuer<'static, KeyPair>);

impl Ca {
    /// The CA in the directory, or a new one.
    fn open(args: &Request<'_>) -> Result<Self> {
        let key_file = args.dir.join("ca-key.pem");
        let ca_file = args.dir.join("ca.pem");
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
            let text = read_bounded(&key_file)
                .and_then(|bytes| io::read_to_string(&bytes[..]))
                .map_err(|error| Failure::negative(format!("cannot read {}: {error}", key_file.display())))?;
            text.trim_start_matches('\u{feff}').to_owned()
        };
        let key = KeyPair::from_pem(&text)
            .map_err(|error| Failure::negative(format!("{}: {error}", key_file.display())))?;
        let name = text
            .split(['\r', '\n'])
            .find_map(|line| line.trim().strip_prefix(SUBJECT))
            .unwrap_or(FORMER_CA_NAME);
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
            renewal::renew(args.program, &ca_file, &certificate, needed_until)?;
        }
        Ok(Self(Issuer::new(params, key)))
    }

    /// Writes a certificate and its key.
    fn issue(&self, args: &Request<'_>, name: &str, names: Vec<String>) -> Result<()> {
        let key_file = args.dir.join(format!("{name}-key.pem"));
        if key_file.exists() {
            return Err(Failure::negative(format!(
                "{} exists without {name}.pem: delete it to get a new pair, or put its certificate back",
                key_file.display()
            )));
        }
        let is_server = names.contains(&Subject::AnyNode.dns_name(args.cluster).map_err(Failure::usage)?);
        let mut params = params(args, &format!("{name} of {}", args.cluster), names)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if is_server {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate().map_err(Failure::negative)?;
        let certificate = params.signed_by(&key, &self.0).map_err(Failure::negative)?;
        write_new(&key_file, &key.serialize_pem())?;
        write_new(&args.dir.join(format!("{name}.pem")), &certificate.pem())
    }
}

fn params(args: &Request<'_>, name: &str, names: Vec<String>) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names).map_err(Failure::usage)?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_err(Failure::negative)?;
    let now = date_time_ymd(1970, 1, 1) + now;
    // Backdated to tolerate clock skew.
    params.not_before = now - DAY;
    params.not_after = now + DAY * args.days;
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Creates a file that only its owner may read. Fails if it exists.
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
        let args = Request { program: "test", dir, cluster: "test", days: 1 };
        let (ca, key) = (Ca::open(&args).unwrap(), KeyPair::generate().unwrap());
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
        let args = Request { program: "test", dir: dir.path(), cluster: "test", days: 1 };
        let error = run(&args, &[1]).unwrap_err().to_string();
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
