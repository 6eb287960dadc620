//! The variables `AWS_*`, and the chosen profile of `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

/// Far above the size of any profile or token file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Region prefix, domain and dual-stack domain of the partitions beside the standard one.
const PARTITIONS: [(&str, &str, &str); 6] = [
    ("cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    ("eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
    ("us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
    ("eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
];

/// Environment variables (upper-case names) and profile settings (lower-case names).
/// A service's settings have names such as `s3.use_dualstack_endpoint`.
#[derive(Default)]
pub(crate) struct Environment(pub BTreeMap<String, String>);

impl Environment {
    pub(crate) fn read() -> Result<Environment, String> {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| name.starts_with("AWS_"))?;
            Some((name, value.to_str()?.trim().to_owned()))
        });
        let (mut env, mut is_found) = (Environment(variables.collect()), false);
        let profile = env.get("AWS_PROFILE").or(env.get("AWS_DEFAULT_PROFILE"));
        let profile = profile.unwrap_or("default").to_owned();
        let home = std::env::home_dir().unwrap_or_else(|| "/".into());
        for (variable, default_path) in [
            ("AWS_CONFIG_FILE", "~/.aws/config"),
            ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        ] {
            let path = env.get(variable).unwrap_or(default_path);
            let path = path.strip_prefix("~/").map_or(path.into(), |rest| home.join(rest));
            if path.is_file() {
                is_found |= env.add_profile(&read_text(&path)?, &profile);
            }
        }
        match is_found || profile == "default" {
            true => Ok(env),
            false => {
                Err(format!("the AWS profile is {profile:?}, and no file of profiles has that"))
            }
        }
    }

    /// An empty value counts as none.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The server's setting, else the first variable, else the profile's setting.
    pub(crate) fn choose<'a>(
        &'a self,
        configured: &'a str,
        variables: &[&str],
        key: &str,
    ) -> Option<&'a str> {
        let fallback = variables.iter().find_map(|name| self.get(name)).or(self.get(key));
        if configured.is_empty() { fallback } else { Some(configured) }
    }

    /// The endpoint that replaces AWS's for a service such as `s3`.
    pub(crate) fn endpoint<'a>(&'a self, configured: &'a str, service: &str) -> Option<&'a str> {
        let variable = format!("AWS_ENDPOINT_URL_{}", service.to_uppercase());
        let names = [&variable, "AWS_ENDPOINT_URL", &format!("services.{service}.endpoint_url")];
        self.choose(configured, &names, "endpoint_url").filter(|_| {
            !configured.is_empty() || !self.is_on(service, "ignore_configured_endpoint_urls")
        })
    }

    pub(crate) fn aws_endpoint(&self, service: &str, region: &str) -> String {
        let partition = PARTITIONS.into_iter().find(|(prefix, ..)| region.starts_with(prefix));
        let (_, domain, dual_domain) = partition.unwrap_or(("", "amazonaws.com", "api.aws"));
        let fips = if self.is_on(service, "use_fips_endpoint") { "-fips" } else { "" };
        match (service, self.is_on(service, "use_dualstack_endpoint")) {
            ("s3", true) => format!("https://s3{fips}.dualstack.{region}.{domain}"),
            (_, true) => format!("https://{service}{fips}.{region}.{dual_domain}"),
            // In GovCloud the ordinary endpoint is the FIPS one.
            ("sts", _) if region.starts_with("us-gov-") => format!("https://sts.{region}.{domain}"),
            _ => format!("https://{service}{fips}.{region}.{domain}"),
        }
    }

    fn is_on(&self, service: &str, key: &str) -> bool {
        let names: [&str; 2] =
            [&format!("AWS_{}", key.to_uppercase()), &format!("{service}.{key}")];
        self.choose("", &names, key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Adds a profile and its `services` section. False if the text lacks that profile.
    pub(crate) fn add_profile(&mut self, text: &str, profile: &str) -> bool {
        let is_found = self.add_section(text, "", |name| {
            unquote(name.strip_prefix("profile ").unwrap_or(name)) == profile
        });
        if let Some(services) = self.get("services").map(String::from) {
            self.add_section(text, "services.", |name| {
                name.strip_prefix("services ").is_some_and(|name| unquote(name) == services)
            });
        }
        is_found
    }

    fn add_section(&mut self, text: &str, prefix: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
        let (mut is_found, mut in_section) = (false, false);
        // Lines that are indented below `s3 =` are that service's settings.
        let mut parent: Option<(usize, String)> = None;
        for line in text.split(['\r', '\n']) {
            let indent = line.len() - line.trim_start().len();
            let line = without_comment(line).trim();
            if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                in_section = is_wanted(name.trim());
                parent = None;
                is_found |= in_section;
            } else if let Some((key, value)) = line.split_once(['=', ':'])
                && in_section
            {
                let mut key = key.trim().to_lowercase();
                match &parent {
                    Some((outer, service)) if indent > *outer => key = format!("{service}.{key}"),
                    _ => parent = value.is_empty().then(|| (indent, key.clone())),
                }
                self.0.insert(format!("{prefix}{key}"), unquote(value).into());
            }
        }
        is_found
    }
}

/// The id and secret of a credentials file's default profile, unless they are temporary.
pub fn lasting_access_key(text: &str) -> Option<[String; 2]> {
    let mut profile = Environment::default();
    profile.add_profile(text, "default");
    let key = [profile.get("aws_access_key_id")?, profile.get("aws_secret_access_key")?];
    profile.get("aws_session_token").is_none().then(|| key.map(String::from))
}

/// The trimmed text of a small file.
pub fn read_text(path: &Path) -> Result<String, String> {
    read_as(&path.display(), path)
}

/// As [`read_text`]. An error does not repeat the variable's value, since the secret itself may
/// have been put there in place of a path.
pub(crate) fn read_named_by(variable: &str, path: &Path) -> Result<String, String> {
    read_as(&format_args!("the file for {variable}"), path)
}

fn read_as(name: &dyn Display, path: &Path) -> Result<String, String> {
    let failure = |why: &dyn Display| format!("cannot read {name}: {why}");
    let file = path.metadata().map_err(|error| failure(&error))?;
    if !file.is_file() || file.len() > FILE_BYTES_MAX {
        return Err(failure(&format!(
            "it is not a regular file of at most {FILE_BYTES_MAX} bytes"
        )));
    }
    Ok(base::text::read_text(path).map_err(|error| failure(&error))?.trim().into())
}

/// Strips a comment. A secret may itself begin with or contain `#` or `;`.
fn without_comment(line: &str) -> &str {
    let mut starts = line.match_indices(['#', ';']).map(|(at, _)| &line[..at]);
    let is_first_of_value =
        |before: &str| before.split_once('=').is_some_and(|(_, value)| value.trim().is_empty());
    let ends = |before: &&str| {
        before.is_empty() || before.ends_with([' ', '\t']) && !is_first_of_value(before)
    };
    starts.find(ends).unwrap_or(line)
}

fn unquote(text: &str) -> &str {
    let inner = |quote| text.trim().strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or(inner('\'')).unwrap_or(text.trim())
}
