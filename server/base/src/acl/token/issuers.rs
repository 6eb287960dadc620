//! The file of `token-issuers-file`: the issuers of JWTs, and the access keys of IAM tokens.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::acl::method::is_name;
use crate::limits::ISSUERS_MAX;
use crate::machine::toml_fault::toml_fault;

/// No `Debug`, to keep the secrets out of logs.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Issuers {
    /// By the issuer name used in ACL rules.
    #[serde(default)]
    pub jwt: BTreeMap<String, Issuer>,
    pub iam: Option<Iam>,
}

#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Issuer {
    /// The tokens' `iss`. Without `keys_url` and `keys_file`, discovery begins there.
    pub issuer: String,
    pub audience: String,
    /// The claim that names the audience. Cognito's access tokens use `client_id`.
    #[serde(default = "audience_claim")]
    pub audience_claim: String,
    /// The claim that names the user.
    #[serde(default = "subject_claim")]
    pub claim: String,
    #[serde(default = "seconds::<60>", rename = "leeway-seconds")]
    pub leeway_s: u32,
    pub keys_url: Option<String>,
    pub keys_file: Option<String>,
    pub ca_file: Option<String>,
    pub bearer_file: Option<String>,
    #[serde(default = "seconds::<300>", rename = "refresh-seconds")]
    pub refresh_s: u32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Iam {
    pub cluster_name: String,
    /// The life of a connection after its last login. At AWS it is 12 hours.
    #[serde(default = "seconds::<43_200>", rename = "session-seconds")]
    pub session_s: u32,
    #[serde(default)]
    pub keys: BTreeMap<String, AccessKey>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessKey {
    pub secret: String,
    pub users: Vec<String>,
}

impl Issuers {
    /// Errors never quote values, which may be secrets.
    pub fn parse(text: &str) -> Result<Issuers, String> {
        let issuers: Issuers = toml::from_str(text).map_err(|error| toml_fault(text, &error))?;
        if issuers.jwt.len() > ISSUERS_MAX {
            return Err(format!("it has more than {ISSUERS_MAX} issuers"));
        }
        for (name, issuer) in &issuers.jwt {
            issuer.check(name).map_err(|why| format!("[jwt.{name}]: {why}"))?;
        }
        if let Some(iam) = &issuers.iam {
            iam.check().map_err(|why| format!("[iam]: {why}"))?;
        }
        Ok(issuers)
    }
}

impl Issuer {
    fn check(&self, name: &str) -> Result<(), &'static str> {
        Err(match () {
            () if !is_name(name) => "a name has letters, digits, - and _",
            () if self.issuer.is_empty() || self.audience.is_empty() => {
                "issuer and audience may not be empty"
            }
            () if self.keys_url.is_some() && self.keys_file.is_some() => {
                "give keys-url or keys-file, not both"
            }
            () if self.refresh_s == 0 => "refresh-seconds is at least 1",
            () => return Ok(()),
        })
    }
}

impl Iam {
    fn check(&self) -> Result<(), &'static str> {
        Err(match () {
            () if self.cluster_name.is_empty() => "cluster-name may not be empty",
            () if self.session_s == 0 => "session-seconds is at least 1",
            () if self.keys.values().any(|key| key.secret.is_empty()) => "a secret is empty",
            () => return Ok(()),
        })
    }
}

fn audience_claim() -> String {
    "aud".into()
}

fn subject_claim() -> String {
    "sub".into()
}

fn seconds<const COUNT: u32>() -> u32 {
    COUNT
}
