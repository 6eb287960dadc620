//! The fields of a certificate that `rustls` does not show (RFC 5280, section 4.1).
//! Nothing is verified here.
//!
//! Unused fields are skipped, not decoded. The `x509-cert` crate rejects certificates of real CAs,
//! such as those with an OID arc above 32 bits.

use pkcs8::der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use pkcs8::der::{Decode, Reader, SliceReader};

/// DER tags.
const VERSION: u8 = 0xA0;
const EXTENSIONS: u8 = 0xA3;
const URI: u8 = 0x86;
/// UTF8String, PrintableString, TeletexString, IA5String.
const TEXTS: [u8; 4] = [0x0C, 0x13, 0x14, 0x16];

/// The identifiers 2.5.4.3 and 2.5.29.17, encoded.
const COMMON_NAME: &[u8] = &[6, 3, 0x55, 4, 3];
const SUBJECT_ALT_NAME: &[u8] = &[6, 3, 0x55, 29, 17];

pub struct Fields<'a> {
    /// The encoded SubjectPublicKeyInfo.
    pub public_key: &'a [u8],
    pub begins_unix_s: i64,
    pub expires_unix_s: i64,
    subject: &'a [u8],
    extensions: &'a [u8],
}

impl<'a> Fields<'a> {
    pub fn of(certificate: &'a [u8]) -> Option<Fields<'a>> {
        let signed = children(certificate).next()?;
        let mut fields = children(signed).skip_while(|field| field[0] == VERSION);
        // After the serial number, algorithm and issuer.
        let mut validity = children(fields.nth(3)?);
        Some(Fields {
            begins_unix_s: unix_s(validity.next()?)?,
            expires_unix_s: unix_s(validity.next()?)?,
            subject: fields.next()?,
            public_key: fields.next()?,
            extensions: fields.find(|field| field[0] == EXTENSIONS).map_or(&[], content),
        })
    }

    /// The first one, as in Redis.
    pub fn common_name(&self) -> Option<&'a [u8]> {
        let name = value_of(COMMON_NAME, children(self.subject).flat_map(children))?;
        TEXTS.contains(&name[0]).then(|| content(name))
    }

    pub(crate) fn has_alt_names(&self) -> bool {
        value_of(SUBJECT_ALT_NAME, children(self.extensions)).is_some()
    }

    pub fn uris(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let names = value_of(SUBJECT_ALT_NAME, children(self.extensions)).map(content);
        children(names.unwrap_or_default()).filter(|name| name[0] == URI).map(content)
    }
}

/// The last element of the first entry that begins with this identifier.
fn value_of<'a>(id: &[u8], mut entries: impl Iterator<Item = &'a [u8]>) -> Option<&'a [u8]> {
    children(entries.find(|entry| content(entry).starts_with(id))?).last()
}

/// The encoded child elements, up to the first malformed one. None is empty.
fn children(element: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut reader = SliceReader::new(content(element)).ok();
    std::iter::from_fn(move || reader.as_mut()?.tlv_bytes().ok())
}

fn content(element: &[u8]) -> &[u8] {
    AnyRef::from_der(element).map_or(&[], |any| any.value())
}

fn unix_s(time: &[u8]) -> Option<i64> {
    let short = UtcTime::from_der(time).map(|time| time.to_unix_duration());
    let since = short.or_else(|_| GeneralizedTime::from_der(time).map(|t| t.to_unix_duration()));
    since.ok()?.as_secs().try_into().ok()
}
