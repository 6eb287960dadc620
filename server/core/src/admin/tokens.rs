//! Logins by JWT or IAM token: waiting for signing keys, verification, and expiry (ADR 49).

use base::acl::method::Method;
use base::acl::token::jwt::{Jwt, Verified};
use base::acl::token::{Rejection, iam, reject};
use base::acl::user::User;
use base::limits::{KEYS_POLL_NS, KEYS_WAIT_NS, LOGIN_EXPIRY_STEP_NS};
use base::machine::io::ConnId;
use faults::Fault;

use crate::clients::Clients;
use crate::connection::Connection;
use crate::context::Context;
use crate::metrics::counters::Counter;

/// A verified token.
pub(super) struct VerifiedToken {
    /// The claim of a JWT, or the access key.
    pub subject: String,
    pub lifetime_ms: u64,
}

/// Until when a token login waits before verification, for the per-turn budget or signing keys.
pub(super) fn delay_until_ns(
    context: &mut Context,
    connection: &mut Connection,
    (name, token): (&[u8], &[u8]),
) -> Option<u64> {
    let user =
        context.auth.users.get(name).filter(|it| it.is_enabled && it.method.takes_token())?;
    let (login, now_ns) = (&mut connection.login, context.now.mono_ns);
    // Logins that have waited are already limited per turn by the waiting room.
    if !login.has_waited && !context.auth.tokens.admit_check(context.counters.get(Counter::Turns)) {
        return Some(now_ns);
    }
    let Method::Jwt { issuer, .. } = &user.method else { return None };
    let trust = context.host.keyring()?.trust();
    let cache = trust.jwt.get(issuer)?;
    let has_signing_key = cache.keys().find(Jwt::parse(token).ok()?.key_id()).is_some();
    let until_ns = *login.awaits_keys_until_ns.get_or_insert(now_ns + KEYS_WAIT_NS);
    (!has_signing_key && now_ns < until_ns && cache.want_fetch(now_ns))
        .then_some(now_ns + KEYS_POLL_NS)
}

/// Verifies a user's token.
pub(super) fn verify_token(
    context: &Context,
    user: &User,
    token: &[u8],
) -> Result<VerifiedToken, Rejection> {
    let trust = context.host.keyring().map(|keyring| keyring.trust()).unwrap_or_default();
    let now_ms = context.now.unix_us / 1000;
    let Method::Jwt { issuer, .. } = &user.method else {
        let Some(settings) = &trust.iam else {
            return reject("unknown-issuer", "this node's token-issuers-file has no [iam]");
        };
        let subject = iam::verify(settings, &user.name, token, now_ms)?;
        return Ok(VerifiedToken { subject, lifetime_ms: u64::from(settings.session_s) * 1000 });
    };
    let Some(cache) = trust.jwt.get(issuer) else {
        let detail = format!("this node's token-issuers-file has no [jwt.{issuer}]");
        return reject("unknown-issuer", detail);
    };
    let verified = Jwt::parse(token)?.verify(&cache.issuer, &cache.keys(), now_ms);
    let Verified { subject, until_ms } = verified.map_err(|mut rejection| {
        if let Some(failure) = cache.failure().filter(|_| rejection.reason == "unknown-key") {
            rejection.detail += &format!("; the last fetch has failed: {failure}");
        }
        rejection
    })?;
    if !user.method.admits(&user.name, subject.as_bytes()) {
        return reject("wrong-subject", format!("its {} is '{subject}'", cache.issuer.claim));
    }
    Ok(VerifiedToken { subject, lifetime_ms: until_ms.abs_diff(now_ms) })
}

/// Only warns if `login=` names an issuer unknown here, since the file may be updated next.
pub(super) fn warn_if_unknown_issuer(context: &Context, name: &[u8], method: &Method) {
    let trust = context.host.keyring().map(|keyring| keyring.trust()).unwrap_or_default();
    let table = match method {
        Method::Jwt { issuer, .. } if !trust.jwt.contains_key(issuer) => format!("jwt.{issuer}"),
        Method::Iam if trust.iam.is_none() => "iam".into(),
        _ => return,
    };
    let user = name.escape_ascii();
    tracing::warn!(%user, "token-issuers-file has no [{table}]: the user cannot log in here");
}

/// Sets the login's expiry on the monotonic clock, so that a wall clock step cannot extend it.
pub(super) fn schedule_expiry(
    context: &mut Context,
    connection: &mut Connection,
    token: &VerifiedToken,
) {
    let at_ns = context.now.mono_ns.saturating_add(token.lifetime_ms.saturating_mul(1_000_000));
    connection.login.expires_ns = at_ns - at_ns % LOGIN_EXPIRY_STEP_NS;
    context.auth.tokens.next_expiry_ns =
        context.auth.tokens.next_expiry_ns.min(connection.login.expires_ns);
}

/// The connections whose token has expired. The caller disconnects them.
#[cold]
pub(crate) fn expired_logins(context: &mut Context, clients: &Clients, now_ns: u64) -> Vec<ConnId> {
    let (mut expired, mut next_ns) = (Vec::new(), u64::MAX);
    for connection in clients.connections.iter() {
        if connection.login.expires_ns > now_ns {
            next_ns = next_ns.min(connection.login.expires_ns);
        } else if !Fault::TokenOutlivesExpiry.is_injected() {
            context.audit_client("token-expired", connection, |line| line);
            log_token_failure(
                context,
                connection,
                &connection.login.user().name,
                "not-renewed",
                "",
            );
            expired.push(connection.id);
        }
    }
    context.auth.tokens.next_expiry_ns = next_ns;
    expired
}

/// Logs a rejected or expired token, with a rate limit.
pub(super) fn log_token_failure(
    context: &mut Context,
    connection: &Connection,
    user: &[u8],
    reason: &'static str,
    detail: &str,
) {
    let rate_limit = &mut context.auth.tokens.refusal_lines;
    if rate_limit.admits((user.to_vec(), reason), context.now.mono_ns) {
        let client = connection.peer;
        let user = user.escape_ascii();
        let suppressed = rate_limit.take_left_out();
        match detail {
            "" => {
                tracing::warn!(
                    %client, %user, suppressed,
                    "client disconnected: the token has expired"
                )
            }
            _ => {
                tracing::warn!(
                    %client, %user, reason, suppressed,
                    "authentication failed: {detail}"
                )
            }
        }
    }
}
