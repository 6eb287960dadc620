//! Encrypts and decrypts the payloads of log records. Header and checksum stay plain, so recovery
//! finds the end of the log as it does without encryption. The authentication tag covers the
//! header.

use super::buffer::BlockBuffer;
use super::record::RecordHeader;
use super::segment::LogIdentity;
use crate::checksum;
use crate::cipher::{Cipher, CipherError, Keyring, LABEL_BYTES, Label, TAG_BYTES};

/// Bytes that encryption adds to a payload.
pub(crate) const ENVELOPE_BYTES: usize = LABEL_BYTES + TAG_BYTES;

/// Limit per derived key: far below the 360 GB that TLS 1.3 allows AES-GCM.
const CIPHER_BYTES_MAX: u64 = 1 << 30;

/// Writes the records of one log, encrypted if the keyring is on.
pub struct Encryptor {
    identity: LogIdentity,
    checksum_start: u32,
    keyring: Keyring,
    cipher: Option<Cipher>,
    cipher_bytes: u64,
    /// The number of the last record, which was its nonce.
    last_lsn: u64,
}

impl Encryptor {
    pub fn new(identity: LogIdentity, keyring: &Keyring) -> Encryptor {
        Encryptor {
            identity,
            checksum_start: identity.checksum_start(),
            cipher: keyring.begin(&[&purpose(&identity)]),
            keyring: keyring.clone(),
            cipher_bytes: 0,
            last_lsn: 0,
        }
    }

    #[inline]
    pub(crate) fn envelope_bytes(&self) -> usize {
        if self.cipher.is_some() { ENVELOPE_BYTES } else { 0 }
    }

    /// As [`RecordHeader::write`]. Records come in ascending order, with their plain length.
    #[inline]
    pub fn write(
        &mut self,
        header: &RecordHeader,
        plain: [&[u8]; 2],
        out: &mut BlockBuffer,
    ) -> u32 {
        match self.cipher {
            None => header.write(plain, self.checksum_start, out),
            Some(_) => self.write_encrypted(*header, plain, out),
        }
    }

    fn write_encrypted(
        &mut self,
        mut header: RecordHeader,
        plain: [&[u8]; 2],
        out: &mut BlockBuffer,
    ) -> u32 {
        assert!(header.lsn.0 > self.last_lsn, "a nonce is never used twice");
        self.last_lsn = header.lsn.0;
        let is_outdated = |cipher: &Cipher| !self.keyring.is_newest(cipher.label().key);
        if self.cipher_bytes >= CIPHER_BYTES_MAX || self.cipher.as_ref().is_some_and(is_outdated) {
            self.cipher = self.keyring.begin(&[&purpose(&self.identity)]);
            self.cipher_bytes = 0;
        }
        let cipher = self.cipher.as_ref().expect("a keyring never loses its keys");
        header.is_encrypted = true;
        header.payload_len = (plain[0].len() + plain[1].len() + ENVELOPE_BYTES) as u32;
        self.cipher_bytes += u64::from(header.payload_len);
        let (start, fields) = (out.len(), header.encode());
        out.extend(&fields);
        out.extend(&[0; 4]);
        out.extend(&cipher.label().encode());
        let payload_start = out.len();
        plain.iter().for_each(|part| out.extend(part));
        let tag = cipher.encrypt(header.lsn.0, &fields, &mut out.bytes_mut()[payload_start..]);
        out.extend(&tag);
        let (checksum, stored) = out.bytes_mut()[start + fields.len()..].split_at_mut(4);
        let crc = checksum::append(checksum::append(self.checksum_start, &fields), stored);
        checksum.copy_from_slice(&crc.to_le_bytes());
        crc
    }
}

/// Decrypts the payloads of one log.
pub struct Decryptor {
    identity: LogIdentity,
    keyring: Keyring,
    /// Cached from the last record, since the next nearly always uses the same.
    cipher: Option<Cipher>,
    plain: Vec<u8>,
}

impl Decryptor {
    pub fn new(identity: LogIdentity, keyring: &Keyring) -> Decryptor {
        Decryptor { identity, keyring: keyring.clone(), cipher: None, plain: Vec::new() }
    }

    /// `stored` is the payload of a record whose checksum holds.
    pub fn payload<'a>(
        &'a mut self,
        header: &RecordHeader,
        stored: &'a [u8],
    ) -> Result<&'a [u8], CipherError> {
        if !header.is_encrypted {
            return self.keyring.check_plain().map(|()| stored);
        }
        let (label, stored) = Label::split(stored).ok_or(CipherError::Changed)?;
        let cipher = match &mut self.cipher {
            Some(cipher) if cipher.label() == label => cipher,
            other => other.insert(self.keyring.cipher(label, &[&purpose(&self.identity)])?),
        };
        self.plain.clear();
        cipher.decrypt(header.lsn.0, &header.encode(), stored, &mut self.plain)?;
        Ok(&self.plain)
    }
}

fn purpose(LogIdentity { cluster, node, core }: &LogIdentity) -> Vec<u8> {
    [&b"log"[..], &cluster.to_le_bytes(), &node.to_le_bytes(), &core.to_le_bytes()].concat()
}
