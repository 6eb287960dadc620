//! The common face of all holders of a key-encrypting key.

/// The holder of a key-encrypting key.
pub(super) trait Provider {
    /// Also returns the exact name of the key, where one source may stand for several.
    fn wrap(&self, secret: &[u8]) -> Result<(Vec<u8>, Option<String>), String>;

    fn unwrap(&self, wrapped: &[u8]) -> Result<Vec<u8>, String>;

    /// Whether `wrap` would use the same key.
    fn is_current(&self, _wrapped: &[u8]) -> bool {
        true
    }
}

/// A stranger's text, fit for one line of a message.
pub(super) fn one_line(text: &str) -> String {
    let words = text.split(|sign: char| !sign.is_ascii_graphic()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ").chars().take(200).collect()
}
