//! Encrypts each record of a value file by itself, under a key that is derived for the file.

use engine::tier::{Ciphers, RecordCipher};
use replication::cipher::{Cipher, Keyring, Label};

const PURPOSE: &[u8] = b"values";

pub struct ValueCiphers(pub Keyring);

struct FileCipher(Cipher);

impl Ciphers for ValueCiphers {
    fn new_label(&self) -> Option<String> {
        Some(self.0.begin(&[PURPOSE])?.label().encode().map(|byte| format!("{byte:02x}")).concat())
    }

    fn cipher(
        &self,
        file: u64,
        label: Option<&str>,
    ) -> Result<Option<Box<dyn RecordCipher>>, String> {
        let Some(digits) = label else {
            return self.0.check_plain().map(|()| None).map_err(|error| error.to_string());
        };
        let label = parse_label(digits).ok_or("its name is malformed")?;
        let cipher = self
            .0
            .cipher(label, &[PURPOSE, &file.to_le_bytes()])
            .map_err(|error| error.to_string())?;
        Ok(Some(Box::new(FileCipher(cipher))))
    }

    fn is_outdated(&self, label: &str) -> bool {
        parse_label(label).is_some_and(|label| !self.0.is_newest(label.key))
    }
}

fn parse_label(digits: &str) -> Option<Label> {
    let byte = |at: usize| u8::from_str_radix(digits.get(2 * at..2 * at + 2)?, 16).ok();
    Some(Label::split(&Vec::from_iter((0..).map_while(byte)))?.0)
}

impl RecordCipher for FileCipher {
    fn encrypt(&self, offset: u32, bytes: &mut [u8]) -> [u8; 16] {
        self.0.encrypt(offset.into(), &[], bytes)
    }

    fn decrypt(&self, offset: u32, stored: &[u8]) -> Option<Vec<u8>> {
        let mut plain = Vec::new();
        self.0.decrypt(offset.into(), &[], stored, &mut plain).ok().map(|()| plain)
    }
}
