//! A user's authentication method: the rules `login=…` and `resetlogin`.

use engine::command::glob;

use super::error::{NO_SUCH_METHOD, Why, check_word};

pub const RULE: &[u8] = b"login=";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Method {
    /// Without a rule, as in Redis: a password, or a certificate with the user's name.
    #[default]
    Unset,
    Password,
    Certificate,
    /// `subjects` is a pattern for the issuer's claim. Without it the claim is the user's name.
    Jwt {
        issuer: String,
        subjects: Option<Vec<u8>>,
    },
    Iam,
}

impl Method {
    /// Reads what follows `login=`.
    pub fn parse(text: &[u8]) -> Result<Method, Why> {
        check_word(text)?;
        let mut parts = text.splitn(3, |byte| *byte == b':');
        let kind = parts.next().unwrap_or_default().to_ascii_lowercase();
        let issuer = parts.next().map(String::from_utf8_lossy);
        Ok(match (kind.as_slice(), issuer, parts.next()) {
            (b"password", None, _) => Method::Password,
            (b"certificate", None, _) => Method::Certificate,
            (b"iam", None, _) => Method::Iam,
            (b"jwt", Some(issuer), subjects @ (None | Some([_, ..]))) if is_name(&issuer) => {
                Method::Jwt { issuer: issuer.into(), subjects: subjects.map(Vec::from) }
            }
            _ => return Err(NO_SUCH_METHOD),
        })
    }

    /// The text that [`Method::parse`] reads. `None` without a rule.
    pub fn describe(&self) -> Option<Vec<u8>> {
        let mut parts = vec![self.name().as_bytes()];
        if let Method::Jwt { issuer, subjects } = self {
            parts.push(issuer.as_bytes());
            parts.extend(subjects.as_deref());
        }
        (*self != Method::Unset).then(|| parts.join(&b':'))
    }

    pub fn name(&self) -> &'static str {
        match self {
            Method::Unset | Method::Password => "password",
            Method::Certificate => "certificate",
            Method::Jwt { .. } => "jwt",
            Method::Iam => "iam",
        }
    }

    pub fn takes_password(&self) -> bool {
        matches!(self, Method::Unset | Method::Password)
    }

    pub fn takes_certificate(&self) -> bool {
        matches!(self, Method::Unset | Method::Certificate)
    }

    pub fn takes_token(&self) -> bool {
        matches!(self, Method::Jwt { .. } | Method::Iam)
    }

    /// Whether a JWT with this claim may log in as the user of this name.
    pub fn admits(&self, name: &[u8], subject: &[u8]) -> bool {
        match self {
            Method::Jwt { subjects: Some(pattern), .. } => glob::matches(pattern, subject),
            Method::Jwt { subjects: None, .. } => name == subject,
            _ => false,
        }
    }
}

/// Whether this is a valid issuer name.
pub fn is_name(issuer: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !issuer.is_empty() && issuer.bytes().all(is_plain)
}
