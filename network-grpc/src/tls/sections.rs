//! Splits a file into PEM blocks and DER objects.
//!
//! PEM readers skip what they do not recognise, and a skipped CRL leaves a revoked certificate valid. This
//! one skips only whitespace, byte order marks and explanatory text (RFC 7468, section 5.2). Decoding is left
//! to rustls.

use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::server::ParsedCertificate;

pub(super) const CERTIFICATE: &str = "CERTIFICATE";
pub(super) const CRL: &str = "X509 CRL";

const BEGIN: &[u8] = b"-----BEGIN ";
const DASHES: &[u8] = b"-----";

/// A PEM block or DER object.
pub(super) struct Section {
    /// The line on which it starts.
    pub(super) line: usize,
    pub(super) label: String,
    content: Content,
}

enum Content {
    Base64(String),
    Der(Vec<u8>),
}

impl Section {
    /// Decodes the section as the type that its label names.
    pub(super) fn decode<T: PemObject + TryFrom<Vec<u8>>>(&self) -> Result<T, String> {
        let label = &self.label;
        match &self.content {
            Content::Der(der) => T::try_from(der.clone()).map_err(|_| self.error("invalid DER")),
            Content::Base64(body) => {
                let pem = format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
                T::from_pem_slice(pem.as_bytes())
                    .map_err(|_| self.error(format!("invalid base64 in the {label} block")))
            }
        }
    }

    /// Whether it is a key with a passphrase, in PKCS #8 or in the legacy format of OpenSSL.
    pub(super) fn is_encrypted(&self) -> bool {
        self.label == "ENCRYPTED PRIVATE KEY"
            || matches!(&self.content, Content::Base64(body) if body.starts_with("Proc-Type:4,ENCRYPTED"))
    }

    pub(super) fn error(&self, cause: impl std::fmt::Display) -> String {
        format!("line {}: {cause}", self.line)
    }
}

/// The sections of a file, in order. An error names the line.
pub(super) fn split(mut rest: &[u8]) -> Result<Vec<Section>, String> {
    let (mut sections, mut line) = (Vec::new(), 1);
    // The start of `openssl crl -text` output whose CRL has not followed yet.
    let mut dump = None;
    while !rest.is_empty() {
        if rest.starts_with(b"Certificate Revocation List (CRL):") && dump.replace(line).is_some() {
            return Err(format!("line {line}: the preceding text dump of a CRL lacks its PEM block"));
        }
        let token = match rest {
            [0xef, 0xbb, 0xbf, ..] => Ok((3, None)),
            [byte, ..] if byte.is_ascii_whitespace() => Ok((1, None)),
            // A SEQUENCE of at least 128 bytes. No UTF-8 text starts like this.
            [0x30, 0x81..=0x84, ..] => der(rest, line),
            _ if rest.starts_with(BEGIN) => pem(rest, line),
            _ => text(rest),
        };
        let (length, section) = token.map_err(|cause| format!("line {line}: {cause}"))?;
        if section.as_ref().is_some_and(|section| section.label == CRL) {
            dump = None;
        }
        sections.extend(section);
        line += rest[..length].iter().filter(|byte| **byte == b'\n').count();
        rest = &rest[length..];
    }
    dump.map_or(Ok(sections), |line| Err(format!("line {line}: the text dump of a CRL lacks its PEM block")))
}

/// The number of bytes consumed, and the section in them.
type Token = Result<(usize, Option<Section>), &'static str>;

fn pem(rest: &[u8], line: usize) -> Token {
    const NO_END: &str = "the PEM block has no matching END line; is the file truncated?";
    let (label, after) = split_once(&rest[BEGIN.len()..], DASHES).ok_or(NO_END)?;
    let (body, after) = split_once(after, DASHES).ok_or(NO_END)?;
    let after = after.strip_prefix([b"END ", label, DASHES].concat().as_slice()).ok_or(NO_END)?;
    let content = Content::Base64(String::from_utf8_lossy(body).split_whitespace().collect());
    Ok((rest.len() - after.len(), Some(Section { line, label: label.escape_ascii().to_string(), content })))
}

fn der(rest: &[u8], line: usize) -> Token {
    const TRUNCATED: &str = "the DER object is truncated";
    let header = 2 + usize::from(rest[1] & 0x7f);
    let digits = rest.get(2..header).ok_or(TRUNCATED)?;
    let length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
    let der = rest.get(..header.saturating_add(length)).ok_or(TRUNCATED)?;
    // Anything but a certificate must then parse as a CRL.
    let label =
        if ParsedCertificate::try_from(&CertificateDer::from(der)).is_ok() { CERTIFICATE } else { CRL };
    Ok((der.len(), Some(Section { line, label: label.into(), content: Content::Der(der.to_vec()) })))
}

/// Skips a line, unless it looks like part of an encoded object.
fn text(rest: &[u8]) -> Token {
    let length = rest.iter().position(|byte| b"\r\n".contains(byte)).unwrap_or(rest.len());
    let text = String::from_utf8_lossy(&rest[..length]);
    if text.contains(|c: char| c.is_ascii_control() && !c.is_ascii_whitespace()) {
        return Err("neither PEM nor DER; if the file is UTF-16, save it as UTF-8");
    }
    if text.starts_with('#') {
        return Ok((length, None));
    }
    let is_boundary = ["-BEGIN", "-END", "BEGIN X509", "END X509"].iter().any(|part| text.contains(part));
    if is_boundary || BEGIN.starts_with(rest) {
        return Err("malformed PEM boundary, or an END line without its BEGIN line");
    }
    // Fingerprints are hexadecimal; the base64 of a DER object or PEM block starts with a later letter.
    let base64 = text.chars().take_while(|c| c.is_ascii_alphanumeric() || "+/".contains(*c)).count();
    if 60 <= base64 && !rest[0].is_ascii_hexdigit() {
        return Err("base64 outside a PEM block; is its BEGIN line missing?");
    }
    Ok((length, None))
}

fn split_once<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((&bytes[..at], &bytes[at + separator.len()..]))
}
