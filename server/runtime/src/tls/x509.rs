//! The fields of a certificate that `rustls` does not expose. Nothing is verified here.

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::time::Time;

const TEXTS: [Tag; 4] = [Tag::Utf8String, Tag::PrintableString, Tag::TeletexString, Tag::Ia5String];

/// All slices point into the encoded certificate.
pub struct Fields<'a> {
    /// The encoded SubjectPublicKeyInfo.
    pub public_key: &'a [u8],
    pub begins_unix_s: i64,
    pub expires_unix_s: i64,
    encoded: &'a [u8],
    parsed: CertificateInner<Raw>,
}

impl<'a> Fields<'a> {
    pub fn of(encoded: &'a [u8]) -> Option<Fields<'a>> {
        let parsed = CertificateInner::<Raw>::from_der(encoded).ok()?;
        let signed = parsed.tbs_certificate();
        let unix_s = |time: Time| time.to_unix_duration().as_secs().try_into().ok();
        Some(Fields {
            public_key: locate(encoded, &signed.subject_public_key_info().to_der().ok()?)?,
            begins_unix_s: unix_s(signed.validity().not_before)?,
            expires_unix_s: unix_s(signed.validity().not_after)?,
            encoded,
            parsed,
        })
    }

    /// The first common name, as in Redis.
    pub fn common_name(&self) -> Option<&'a [u8]> {
        let mut subject = self.parsed.tbs_certificate().subject().iter();
        let name = &subject.find(|attribute| attribute.oid == COMMON_NAME)?.value;
        locate(self.encoded, name.value()).filter(|_| TEXTS.contains(&name.tag()))
    }

    pub fn uris(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let encoded = self.encoded;
        let names = self.parsed.tbs_certificate().get_extension::<SubjectAltName>().ok().flatten();
        names.into_iter().flat_map(|(_, names)| names.0).filter_map(move |name| match name {
            GeneralName::UniformResourceIdentifier(uri) => locate(encoded, uri.as_bytes()),
            _ => None,
        })
    }
}

fn locate<'a>(encoded: &'a [u8], field: &[u8]) -> Option<&'a [u8]> {
    memchr::memmem::find(encoded, field).map(|start| &encoded[start..][..field.len()])
}
