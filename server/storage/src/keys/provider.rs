//! The interface to providers of key-encrypting keys.

pub(super) trait Provider {
    /// Also returns the exact name of the key, where one source may stand for several.
    fn wrap(&self, secret: &[u8]) -> Result<(Vec<u8>, Option<String>), String>;

    fn unwrap(&self, wrapped: &[u8]) -> Result<Vec<u8>, String>;

    /// Whether `wrap` would use the same key, whose stored name is `by`.
    fn is_current(&self, _wrapped: &[u8], _by: &str) -> bool {
        true
    }
}

/// Sanitizes untrusted text for a one-line message.
pub(super) fn one_line(text: &str) -> String {
    let words = text.split(|sign: char| !sign.is_ascii_graphic()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ").chars().take(200).collect()
}
