//! The fields of an X.509 certificate (RFC 5280, section 4.1) that webpki does not expose.

use tokio_rustls::rustls::pki_types::CertificateDer;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag};

/// Bits in the first byte of the key usage.
pub(super) const DIGITAL_SIGNATURE: u8 = 0x80;
pub(super) const KEY_CERT_SIGN: u8 = 0x04;
pub(super) const CRL_SIGN: u8 = 0x02;

/// The holder of a certificate, and its expiry.
#[derive(Clone, Debug)]
pub struct CertificateSummary {
    /// The subject and the public key, as they follow each other in the certificate, without the subject's
    /// tag and length.
    pub subject_and_key: Vec<u8>,
    /// In seconds since the Unix epoch.
    pub not_after: u64,
}

impl CertificateSummary {
    /// `None` unless `der` is a certificate.
    pub fn of(der: &[u8]) -> Option<Self> {
        let Certificate { subject, public_key, not_after, .. } = Certificate::parse(&der.into()).ok()?;
        Some(Self { subject_and_key: [subject, public_key].concat(), not_after })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Certificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) serial: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    pub(super) subject: Vec<u8>,
    /// The algorithm and the key.
    public_key: Vec<u8>,
    /// In seconds since the Unix epoch.
    pub(super) not_before: u64,
    pub(super) not_after: u64,
    pub(super) extensions: Extensions,
    is_version_1: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Extensions {
    is_ca: Option<bool>,
    pub(super) path_length_max: Option<u64>,
    key_usage: Option<u8>,
    /// The OIDs of the extended key usage.
    pub(super) purposes: Option<Vec<Vec<u64>>>,
    key_id: Option<Vec<u8>>,
    issuer_key_id: Option<Vec<u8>>,
    pub(super) has_unknown_critical: bool,
}

impl Certificate {
    pub(super) fn parse(der: &CertificateDer<'_>) -> ASN1Result<Self> {
        yasna::parse_ber(der, |reader| {
            reader.read_sequence(|fields| {
                let certificate = fields.next().read_sequence(|fields| Self::read(der, fields))?;
                let _algorithm_and_signature = (fields.next().read_der()?, fields.next().read_der()?);
                Ok(certificate)
            })
        })
    }

    fn read(der: &CertificateDer<'_>, fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Self> {
        let version =
            fields.read_optional(|field| field.read_tagged(Tag::context(0), |value| value.read_u8()))?;
        let serial = content(fields.next())?;
        let _algorithm = fields.next().read_der()?;
        let issuer = content(fields.next())?;
        let (not_before, not_after) =
            fields.next().read_sequence(|times| Ok((time(times.next())?, time(times.next())?)))?;
        let subject = content(fields.next())?;
        let public_key = fields.next().read_der()?;
        let mut extensions = Extensions::default();
        while let Some(field) = fields.read_optional(|field| field.read_tagged_der())? {
            if field.tag() == Tag::context(3) {
                yasna::parse_ber(field.value(), |all| {
                    all.read_sequence_of(|one| one.read_sequence(|fields| extensions.add(fields)))
                })?;
            }
        }
        let (der, is_version_1) = (der.clone().into_owned(), version.unwrap_or(0) == 0);
        Ok(Self { der, serial, issuer, subject, public_key, not_before, not_after, extensions, is_version_1 })
    }

    pub(super) fn allows(&self, key_usage: u8) -> bool {
        self.extensions.key_usage.is_none_or(|bits| bits & key_usage != 0)
    }

    /// Whether it may sign certificates. Like OpenSSL, this accepts legacy roots without basic constraints.
    pub(super) fn is_ca(&self) -> bool {
        let is_legacy =
            self.names_as_issuer(self) && (self.is_version_1 || self.extensions.key_usage.is_some());
        self.extensions.is_ca.unwrap_or(is_legacy) && self.allows(KEY_CERT_SIGN)
    }

    /// Compares names and key ids. It verifies no signature.
    pub(super) fn names_as_issuer(&self, other: &Self) -> bool {
        let key_ids = self.extensions.issuer_key_id.as_ref().zip(other.extensions.key_id.as_ref());
        self.issuer == other.subject && key_ids.is_none_or(|(named, actual)| named == actual)
    }
}

impl Extensions {
    fn add(&mut self, fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<()> {
        let oid = fields.next().read_oid()?;
        let is_critical = fields.read_default(false, |field| field.read_bool())?;
        let value = fields.next().read_bytes()?;
        match oid.components()[..] {
            [2, 5, 29, 14] => self.key_id = yasna::parse_ber(&value, content).ok(),
            [2, 5, 29, 15] => {
                // A bit string starts with the number of unused bits.
                self.key_usage = Some(yasna::parse_ber(&value, content)?.get(1).copied().unwrap_or(0));
            }
            [2, 5, 29, 19] => yasna::parse_ber(&value, |value| {
                value.read_sequence(|fields| {
                    self.is_ca = Some(fields.read_default(false, |field| field.read_bool())?);
                    self.path_length_max = fields.read_optional(|field| field.read_u64())?;
                    Ok(())
                })
            })?,
            [2, 5, 29, 35] => {
                let fields = yasna::parse_ber(&value, |value| {
                    value.collect_sequence_of(|field| field.read_tagged_der())
                })?;
                let key_id = fields.iter().find(|field| field.tag() == Tag::context(0));
                self.issuer_key_id = key_id.map(|field| field.value().to_vec());
            }
            [2, 5, 29, 37] => {
                let oids = yasna::parse_ber(&value, |value| value.collect_sequence_of(|oid| oid.read_oid()))?;
                self.purposes = Some(oids.into_iter().map(|oid| oid.into_components()).collect());
            }
            [2, 5, 29, _] => {}
            _ => self.has_unknown_critical |= is_critical,
        }
        Ok(())
    }
}

/// A value without its tag and length.
fn content(reader: BERReader<'_, '_>) -> ASN1Result<Vec<u8>> {
    Ok(reader.read_tagged_der()?.value().to_vec())
}

fn time(reader: BERReader<'_, '_>) -> ASN1Result<u64> {
    let seconds = if reader.lookahead_tag()? == TAG_UTCTIME {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    };
    Ok(seconds.try_into().unwrap_or(0))
}
