//! AWS credential sources, and their renewal.
//!
//! Invariant: only the first configured source is used. There is no fallback to another identity.

use std::sync::{Mutex, MutexGuard, PoisonError};

use jiff::Timestamp;

use super::environment::{Environment, read_named_by};
use super::signature::{Keys, encode, encode_query};
use crate::http::{Client, Reply, Request, Url};

/// Reload interval for credentials without an expiry, whose file may change.
const REREAD_MS: i64 = 60_000;

/// Retry interval after a failed renewal, while the old credentials are valid.
const RETRY_MS: i64 = 30_000;

/// The ECS and EKS agents: the only non-loopback hosts that may receive a token without TLS.
const CONTAINER_AGENTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];

const INSTANCE_METADATA: &str = "http://169.254.169.254";

const KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
const KEY_SETTINGS: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
const ROLE_VARIABLES: [&str; 3] =
    ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN", "AWS_ROLE_SESSION_NAME"];
const ROLE_SETTINGS: [&str; 3] = ["web_identity_token_file", "role_arn", "role_session_name"];
const UNSUPPORTED: [&str; 5] =
    ["source_profile", "credential_source", "credential_process", "sso_session", "sso_start_url"];

pub struct Credentials {
    region: String,
    /// `no`, `yes` or a URL.
    instance_metadata: String,
    /// The cached credentials and their renewal time.
    cached: Mutex<Option<(Keys, i64)>>,
}

impl Credentials {
    pub fn new(region: &str, instance_metadata: String) -> Credentials {
        Credentials { region: region.into(), instance_metadata, cached: Mutex::default() }
    }

    /// Returns the credentials, renewed after half of their lifetime.
    pub fn current(&self, client: &Client) -> Result<Keys, String> {
        let (mut cached, now_ms) = (self.cached(), Timestamp::now().as_millisecond());
        if let Some((keys, _)) = cached.as_ref().filter(|(_, renewal_ms)| now_ms < *renewal_ms) {
            return Ok(keys.clone());
        }
        let remaining_ms = |keys: &Keys| keys.expires.map(|end| end.as_millisecond() - now_ms);
        let (wait_ms, keys) = match self.fetch(client) {
            Ok(new) => (remaining_ms(&new).map_or(REREAD_MS, |ms| ms / 2), new),
            Err(error) => match cached.take().map(|(old, _)| (remaining_ms(&old), old)) {
                Some((Some(ms @ 1..), old)) => (ms.min(RETRY_MS), old),
                _ => return Err(error),
            },
        };
        *cached = Some((keys.clone(), Timestamp::now().as_millisecond() + wait_ms));
        Ok(keys)
    }

    /// Forces a renewal at the next request, after the store rejected one.
    pub fn doubt(&self) {
        self.cached().iter_mut().for_each(|(_, renewal_ms)| *renewal_ms = i64::MIN);
    }

    fn cached(&self) -> MutexGuard<'_, Option<(Keys, i64)>> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fetch(&self, client: &Client) -> Result<Keys, String> {
        let env = Environment::read()?;
        let fixed = |(id, secret, token)| Keys { id, secret, token, expires: None };
        if let Some(keys) = read_group(&env, KEY_VARIABLES)? {
            return Ok(fixed(keys));
        }
        if let Some(key) = UNSUPPORTED.into_iter().find(|key| env.get(key).is_some()) {
            return Err(format!(
                "the profile's {key} is not supported: set the variables of \
                 `aws configure export-credentials --format env`"
            ));
        }
        let role = read_group(&env, ROLE_VARIABLES)?.or(read_group(&env, ROLE_SETTINGS)?);
        let (source, keys) = if let Some(role) = role {
            ("web identity", self.assume_web_identity_role(client, &env, role))
        } else if let Some(keys) = read_group(&env, KEY_SETTINGS)? {
            return Ok(fixed(keys));
        } else if let Some(url) = container_url(&env)? {
            ("the container endpoint", from_container(client, &env, url))
        } else if let Some(url) = instance_url(&self.instance_metadata, &env)? {
            ("instance metadata", from_instance(client, &url))
        } else {
            return Err("no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or on \
                        EC2 give --archive-instance-metadata yes"
                .into());
        };
        keys.map_err(|cause| format!("no credentials from {source}: {cause}"))
    }

    fn assume_web_identity_role(
        &self,
        client: &Client,
        env: &Environment,
        role: SettingGroup,
    ) -> Result<Keys, String> {
        let (token_file, arn, session) = role;
        let form = encode_query(vec![
            ("Action", "AssumeRoleWithWebIdentity".into()),
            ("Version", "2011-06-15".into()),
            ("RoleArn", arn),
            ("RoleSessionName", session.unwrap_or("quoring".into())),
            (
                "WebIdentityToken",
                read_named_by("AWS_WEB_IDENTITY_TOKEN_FILE", token_file.as_ref())?,
            ),
        ]);
        let default_endpoint = env.aws_endpoint("sts", &self.region);
        let url = Url::parse("the endpoint", env.endpoint("", "sts").unwrap_or(&default_endpoint))?;
        let request = Request { body: form.as_bytes(), ..Request::new("POST", url) };
        of_sts(&client.ask(&request.with("content-type", "application/x-www-form-urlencoded"))?)
    }
}

/// Two values that must be set together, and an optional third.
type SettingGroup = (String, String, Option<String>);

fn read_group(env: &Environment, names: [&str; 3]) -> Result<Option<SettingGroup>, String> {
    match names.map(|name| env.get(name).map(String::from)) {
        [None, ..] => Ok(None),
        [Some(first), Some(second), third] => Ok(Some((first, second, third))),
        _ => Err(format!("{} is set without {}", names[0], names[1])),
    }
}

fn container_url(env: &Environment) -> Result<Option<Url>, String> {
    const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    let relative = env.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let ecs_url = relative.map(|path| format!("http://{}{path}", CONTAINER_AGENTS[0]));
    let Some(text) = ecs_url.as_deref().or(env.get(FULL)) else { return Ok(None) };
    let url = Url::parse(FULL, text)?;
    let is_agent = url.address.is_some_and(|it| CONTAINER_AGENTS.contains(&&*it.to_string()));
    match url.is_secure || url.is_loopback() || is_agent {
        true => Ok(Some(url)),
        false => Err(format!("{FULL} needs https, except on loopback and at the agents of AWS")),
    }
}

fn from_container(client: &Client, env: &Environment, url: Url) -> Result<Keys, String> {
    let token = match env.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(file) => Some(read_named_by("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.as_ref())?),
        None => env.get("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(String::from),
    };
    let mut request = Request::local("GET", url);
    request.headers.extend(token.map(|token| ("authorization", token)));
    of_json(&client.ask(&request)?)
}

fn instance_url(setting: &str, env: &Environment) -> Result<Option<Url>, String> {
    let is_disabled =
        env.get("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    let url = match setting {
        "no" => return Ok(None),
        _ if is_disabled => {
            return Err("AWS_EC2_METADATA_DISABLED forbids instance metadata".into());
        }
        "yes" => env.get("AWS_EC2_METADATA_SERVICE_ENDPOINT").unwrap_or(INSTANCE_METADATA),
        url => url,
    };
    Url::parse("the address of instance metadata", url).map(Some)
}

/// IMDSv2: a session's token, the role's name, then its keys.
fn from_instance(client: &Client, url: &Url) -> Result<Keys, String> {
    let text = |reply: Reply| String::from_utf8_lossy(&reply.body).trim().to_owned();
    let request = Request::local("PUT", url.join("latest/api/token"));
    let token = text(client.ask(&request.with("x-aws-ec2-metadata-token-ttl-seconds", "300"))?);
    let get = |role: &str| {
        let url = url.join("latest/meta-data/iam/security-credentials").join(role);
        client.ask(&Request::local("GET", url).with("x-aws-ec2-metadata-token", &token))
    };
    let role = text(get("").map_err(|cause| format!("the instance's role: {cause}"))?);
    of_json(&get(&encode(&role, b"+=,@"))?)
}

pub fn of_sts(reply: &Reply) -> Result<Keys, String> {
    let xml = reply.xml();
    from_fields("SessionToken", |name| xml.as_ref()?.texts(name).next())
}

pub fn of_json(reply: &Reply) -> Result<Keys, String> {
    let json: serde_json::Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    from_fields("Token", |name| json[name].as_str().map(String::from))
}

fn from_fields(token: &str, field: impl Fn(&str) -> Option<String>) -> Result<Keys, String> {
    let field = |name| field(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
    let need = |name| field(name).ok_or_else(|| format!("the reply lacks {name}"));
    Ok(Keys {
        id: need("AccessKeyId")?,
        secret: need("SecretAccessKey")?,
        token: field(token),
        expires: field("Expiration").and_then(|time| time.parse().ok()),
    })
}
