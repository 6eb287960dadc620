//! Tests logins by JWT and by IAM token.

use std::time::Duration;

use aws_lc_rs::rsa;
use aws_lc_rs::signature::{KeyPair, RSA_PKCS1_SHA256};
use base::acl::token::iam;
use base::acl::token::issuers::Issuers;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use harness::cases::{converse, hear};
use harness::certificates::Authority;
use harness::issuer::{
    Files, IAM, IAM_SIGNED_MS, IAM_TOKEN, ISSUER, KeyServer, SigningKey, await_disconnect, claims,
    log_in_briefly, now_ms,
};
use harness::ports::Port;
use harness::{Client, Server};
use serde_json::json;

const APP: [&str; 2] = ["--user", "app on login=jwt:idp ~* &* +@all"];
const WRONG: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const WAIT_MAX: Duration = Duration::from_secs(60);

#[test]
fn a_user_has_one_way_to_log_in_also_after_a_restart() {
    let (files, key) = (Files::create(), SigningKey::new(1));
    let (own, account) = (key.token("u", json!({})), key.token("ns:shop:api", json!({})));
    let server = files.start(&[]);
    converse(
        &mut server.client().unwrap(),
        &format!(
            "ACL SETUSER u on >p +@all => OK; AUTH u {own} => {WRONG}; AUTH u p => OK; \
             ACL SETUSER u login=jwt:idp => OK; AUTH u p => {WRONG}; AUTH u {own}\n => OK; \
             ACL SETUSER u nopass => ERR Error in ACL SETUSER modifier 'nopass': This user does \
             not log in by password. Give the rule login=password first; \
             ACL SETUSER u LOGIN=JWT:idp:ns:shop:* => OK; AUTH u {own} => {WRONG}; \
             ACL SETUSER v on login=jwt:other:* => OK; AUTH v {own} => {WRONG}"
        ),
    );
    let warning = server.await_line("cannot log in here", Duration::from_secs(60)).unwrap();
    assert!(warning.contains("no [jwt.other]") && warning.ends_with("user=v"), "{warning}");
    server.kill().unwrap();
    let server = files.start(&[]);
    assert!(server.said_at_start().contains("lacks the issuers of these users: v. They"));
    let mut client = server.client().unwrap();
    let line = "user u on sanitize-payload login=jwt:idp:ns:shop:* resetchannels +@all";
    assert!(client.run("ACL LIST").unwrap().flat().contains(line));
    assert!(client.run("ACL GETUSER u").unwrap().flat().ends_with(" login jwt:idp:ns:shop:*"));
    converse(
        &mut client,
        &format!(
            "HELLO 3 SETNAME auth AUTH u {account}; ACL WHOAMI => u; \
             MULTI; AUTH u {account}; EXEC => {WRONG}; \
             ACL SETUSER u off => OK; AUTH u {account} => {WRONG}; \
             ACL SETUSER u on resetlogin => OK; AUTH u p => {WRONG}; AUTH u {account} => {WRONG}; \
             ACL SETUSER default login=jwt:idp:u => OK; CONFIG SET requirepass p => OK; \
             RESET; PING => NOAUTH Authentication required.; AUTH p => {WRONG}; AUTH {own} => OK"
        ),
    );
    for rule in ["login=", "login=jwt", "login=jwt:", "login=jwt:a:", "login=iam:a", "(login=iam)"]
    {
        assert!(client.run(&format!("ACL SETUSER u {rule}")).unwrap().flat().starts_with("ERR"));
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_certificate_logs_in_only_those_whose_way_it_is() {
    let files = Files::create();
    let ca = Authority::create().unwrap();
    let port = Port::reserve().unwrap();
    ca.issue("app", "").unwrap();
    let plain = Port::reserve().unwrap();
    let more = format!("--port {} --tls-auth-clients-user CN", plain.number);
    let flags = ca.server_flags(port.number, &more);
    let server = files.start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    let banner = format!(":{}: clients of this machine, without a login; TLS, with a", port.number);
    assert!(server.said_at_start().contains(&banner), "{}", server.said_at_start());
    let (mut admin, tls) = (server.client().unwrap(), ca.connector("app").unwrap());
    let address = ([127, 0, 0, 1], port.number).into();
    for (way, user) in [("password", "default"), ("jwt:idp", "default"), ("certificate", "app")] {
        converse(&mut admin, &format!("ACL SETUSER app reset on >p +@all login={way} => OK"));
        let mut client = Client::connect_with(address, Some(&tls)).unwrap();
        converse(&mut client, &format!("ACL WHOAMI => {user}"));
    }
    converse(&mut admin, &format!("AUTH app p => {WRONG}"));
}

#[test]
fn refusals_have_their_reason_in_the_logs_and_no_token_anywhere() {
    let files = Files::create();
    let key = SigningKey::new(1);
    let now_s = now_ms() / 1000;
    let server = files.start(&[APP[0], APP[1], "--slowlog-log-slower-than", "0"]);
    let (mut client, mut monitor) = (server.client().unwrap(), server.client().unwrap());
    converse(&mut monitor, "MONITOR => OK");
    let right = claims("app", now_ms() + 3_600_000).to_string();
    let with_header = |header: &str| key.sign(header, right.as_bytes());
    let forged = SigningKey::new(2).sign(&key.header().to_string(), right.as_bytes());
    let with = |changes| key.token("app", changes);
    let cases = [
        (with(json!({"exp": now_s - 7000})), "expired", "expired 70"),
        (with(json!({"iat": now_s + 7099})), "not-yet-valid", "not valid for another 70"),
        (with(json!({"nbf": now_s + 7099})), "not-yet-valid", "clock skew"),
        (with(json!({"exp": null})), "malformed", "no exp"),
        (with(json!({"aud": "shop"})), "wrong-audience", "'shop', not 'quoring'"),
        (with(json!({"aud": null})), "wrong-audience", "'null'"),
        (with(json!({"iss": "https://idp.example/"})), "wrong-issuer", "example/'"),
        (with(json!({"sub": "admin"})), "wrong-subject", "its sub is 'admin'"),
        (SigningKey::new(2).token("app", json!({})), "unknown-key", "'key-2'"),
        (forged, "wrong-signature", "'key-1'"),
        (with_header(r#"{"alg":"none","kid":"key-1"}"#), "wrong-algorithm", "'none'"),
        (with_header(r#"{"alg":"HS256"}"#), "wrong-algorithm", "EdDSA"),
        (with_header(r#"{"alg":"EdDSA","crit":["b64"]}"#), "malformed", "crit"),
        (with(json!({"groups": "g".repeat(13_000)})), "malformed", "more than 16384 bytes"),
    ];
    for (count, (token, reason, detail)) in (1..).zip(&cases) {
        converse(&mut client, &format!("AUTH app {token} => {WRONG}"));
        let line = files.events("login-refused", count).pop().unwrap();
        assert_eq!((&line["name"], &line["reason"]), (&json!("app"), &json!(reason)), "{line}");
        assert!(line["detail"].as_str().unwrap().contains(detail), "{line}");
    }
    let good = with(json!({"aud": ["shop", "quoring"]}));
    converse(&mut client, &format!("AUTH {good} app => {WRONG}; HELLO 2 AUTH app {good}"));
    assert_eq!(files.events("login", 1)[0]["method"], "jwt");

    let asked = ["SLOWLOG GET -1", "ACL LOG 100", "CLIENT LIST", "CONFIG GET *", "INFO all"];
    let mut shown = asked.map(|command| client.run(command).unwrap().flat()).concat();
    while !shown.contains("\"INFO\"") {
        shown += &monitor.read().unwrap().flat();
    }
    server.signal(libc::SIGTERM);
    shown.extend(std::iter::from_fn(|| server.await_line("", WAIT_MAX)));
    assert!(shown.contains("authentication failed: it expired 70"), "{shown}");
    shown += &std::fs::read_to_string(files.path("audit")).unwrap();
    assert!(!shown.contains("eyJ") && !shown.contains("example+key"), "{shown}");
}

#[test]
fn expiry_ends_idle_blocked_and_subscribed_connections_unless_renewed() {
    let (files, key) = (Files::create(), SigningKey::new(1));
    let server = files.start(&APP);
    let (address, long) = (server.address(), key.token("app", json!({})));
    let mut renewed = log_in_briefly(address, "HELLO 3; SUBSCRIBE c", &["AUTH", "app", &long]);
    hear(&mut renewed, "OK");
    let next: [&[&str]; 5] =
        [&["PING"], &["BLPOP", "l", "0"], &["SUBSCRIBE", "c"], &["MONITOR"], &["AUTH", "app", "x"]];
    next.map(|next| log_in_briefly(address, "PING", next)).iter_mut().for_each(await_disconnect);
    assert_eq!(files.events("token-expired", 5)[0]["user"], "app");
    converse(&mut server.client().unwrap(), "RPUSH l e; LLEN l => 1; PUBLISH c m");
    hear(&mut renewed, "message c m");
}

#[test]
fn a_crowd_with_tokens_of_16_kib_is_served() {
    let (files, key) = (Files::create(), SigningKey::new(1));
    let server = files.start(&[APP[0], APP[1], "--requirepass", "p"]);
    let padded = |bytes| key.token("app", json!({"groups": "g".repeat(bytes)}));
    let token = padded((16_384 - padded(0).len()) * 3 / 4 - 4);
    assert!((16_370..=16_384).contains(&token.len()), "{}", token.len());
    let mut clients: Vec<_> = (0..100).map(|_| server.client().unwrap()).collect();
    server.signal(libc::SIGSTOP);
    for client in &mut clients {
        client.send(&["AUTH", "app", &token]).unwrap();
        client.send(&["ACL", "WHOAMI"]).unwrap();
    }
    server.signal(libc::SIGCONT);
    for client in &mut clients {
        hear(client, "OK");
        hear(client, "app");
    }
    // At most eight per event loop iteration, which has a single timestamp.
    let mut times: Vec<_> =
        files.events("login", 100).iter().map(|it| it["time"].to_string()).collect();
    times.sort();
    assert!(times.chunk_by(|a, b| a == b).all(|turn| turn.len() <= 2 * 8), "{times:?}");
}

#[test]
fn keys_are_discovered_rotated_and_kept_while_the_issuer_is_away() {
    let (files, issuer) = (Files::create(), KeyServer::start());
    let text = ISSUER.replace("https://idp.example", &issuer.url());
    files.write("bearer", "first\n");
    files.write("issuers.toml", &format!("{text}bearer-file = 'bearer'\n"));
    let auth = |key| {
        format!("AUTH app {}", SigningKey::new(key).token("app", json!({"iss": issuer.url()})))
    };
    let server = files.start(&APP);
    let mut client = server.client().unwrap();
    converse(&mut client, &format!("{} => {WRONG}", auth(1)));
    issuer.served().key_set = Some(SigningKey::new(1).key_set());
    client.await_reply(&auth(1), "OK").unwrap();
    server.kill().unwrap();

    // The first login with a new key waits for it. Others with unknown keys cause no fetch.
    let server = files.start(&APP);
    server.await_line("fetched the signing keys", WAIT_MAX).unwrap();
    let mut client = server.client().unwrap();
    files.write("bearer", "second\n");
    issuer.served().key_set = Some(SigningKey::new(2).key_set());
    let (before, began_ms) = (issuer.served().fetches.len(), now_ms());
    let first = client.run(&auth(2)).unwrap().flat();
    assert!(first == "OK" || now_ms() - began_ms >= 3_000, "{first}");
    client.await_reply(&auth(2), "OK").unwrap();
    (0..20).for_each(|_| converse(&mut client, &format!("{} => {WRONG}", auth(1))));
    let fetches = issuer.served().fetches.clone();
    assert!((fetches.len() - before) as i64 <= 1 + (now_ms() - began_ms) / 10_000, "{fetches:?}");
    assert_eq!([&fetches[0], &fetches[before]], ["Bearer first", "Bearer second"]);

    // The issuer's keys survive a reload of the file.
    issuer.served().key_set = None;
    files.write("issuers.toml", &format!("{text}refresh-seconds = 1\n"));
    server.await_line("cannot fetch the signing keys", WAIT_MAX).unwrap();
    converse(&mut client, &format!("{} => OK", auth(2)));
}

#[test]
fn changed_files_hold_at_once_and_broken_ones_change_nothing() {
    let files = Files::create();
    let server = files.start(&APP);
    let auth = |key| format!("AUTH app {}", SigningKey::new(key).token("app", json!({})));
    files.write("keys.json", &format!("\u{feff}{}\r\n", SigningKey::new(2).key_set()));
    files.write("issuers.toml", "[jwt.idp");
    server.await_line("cannot reload token issuers", WAIT_MAX).unwrap();
    let mut client = server.client().unwrap();
    client.await_reply(&auth(2), "OK").unwrap();
    converse(&mut client, &format!("{} => {WRONG}", auth(1)));
    files.write("issuers.toml", "\u{feff}# none\r\n");
    client.await_reply(&auth(2), WRONG).unwrap();
}

#[test]
fn an_unusable_issuers_file_refuses_the_start() {
    let (files, ftp) = (Files::create(), KeyServer::start().url().replace("http", "ftp"));
    let whole = format!("{ISSUER}keys-file = 'keys.json'\n");
    for (text, cause) in [
        (whole.replace("audience = 'quoring'", ""), "missing field `audience`"),
        (format!("{whole}key-file = 'a'"), "line 6: unknown field `key-file`"),
        (format!("{ISSUER}keys-file = 'none'"), "[jwt.idp]: cannot read"),
        (format!("{ISSUER}keys-file = 'issuers.toml'"), "no JSON Web Key Set"),
        (format!("{ISSUER}keys-url = '{ftp}'"), "keys-url must be"),
        (IAM.replace("'secret/example+key'", "7654321"), "line 4: expected a string"),
    ] {
        files.write("issuers.toml", &text);
        let flags = ["--token-issuers-file", &files.path("issuers.toml")];
        let said = Server::refuses(files.path("data").as_ref(), &flags).unwrap();
        assert!(said.contains(cause) && !said.contains("7654321"), "{said}");
    }
}

#[test]
fn botocores_iam_token_passes_for_its_user_cluster_and_time_alone() {
    let verify = |file: &str, user: &str, token: &str, age_s: i64| {
        let settings = Issuers::parse(file).unwrap().iam.unwrap();
        let now_ms = IAM_SIGNED_MS + age_s * 1000;
        iam::verify(&settings, user.as_bytes(), token.as_bytes(), now_ms).map_err(|it| it.reason)
    };
    assert_eq!(verify(IAM, "app", IAM_TOKEN, 899), Ok("AKIAEXAMPLE".into()));
    assert_eq!(verify(IAM, "app", IAM_TOKEN, 900), Err("expired"));
    assert_eq!(verify(IAM, "app", IAM_TOKEN, -301), Err("not-yet-valid"));
    assert_eq!(verify(IAM, "other", IAM_TOKEN, 0), Err("wrong-subject"));
    assert_eq!(
        verify(IAM, "other", &IAM_TOKEN.replace("=app", "=other"), 0),
        Err("wrong-signature")
    );
    assert_eq!(verify(IAM, "app", &format!("{IAM_TOKEN}&User=app"), 0), Err("malformed"));
    for (part, instead, reason) in [
        ("'app', ", "", "wrong-subject"),
        ("my-", "your-", "wrong-audience"),
        ("AKIA", "ASIA", "unknown-key"),
        ("+key", "", "wrong-signature"),
    ] {
        assert_eq!(verify(&IAM.replace(part, instead), "app", IAM_TOKEN, 0), Err(reason));
    }
    let files = Files::create();
    let server = files.start(&["--user", "app on login=iam"]);
    converse(&mut server.client().unwrap(), &format!("AUTH app {IAM_TOKEN} => {WRONG}"));
    assert_eq!(files.events("login-refused", 1)[0]["reason"], "expired");
}

#[test]
fn keys_and_tokens_of_java_spiffe_and_cognito_log_in() {
    let pairs = [(); 2].map(|()| rsa::KeyPair::generate(rsa::KeySize::Rsa2048).unwrap());
    let keys = pairs.each_ref().map(|pair| {
        let modulus = pair.public_key().modulus();
        let n = BASE64.encode([&[0], modulus.big_endian_without_leading_zero()].concat());
        json!({"kty": "RSA", "use": "jwt-svid", "kid": "same", "n": n, "e": "AQAB"})
    });
    let files = Files::create();
    files.write("keys", &json!({"keys": keys}).to_string());
    files.write("issuers.toml", &format!("{ISSUER}keys-file='keys'\naudience-claim='client_id'"));
    let server = files.start(&APP);
    for (key, client_id, reply) in [(0, "quoring", "OK"), (1, "quoring", "OK"), (1, "x", WRONG)] {
        let mut claims = claims("app", now_ms() + 3_600_000);
        claims["client_id"] = client_id.into();
        let parts = [json!({"alg": "RS256", "kid": "same"}), claims];
        let message = parts.map(|part| BASE64.encode(part.to_string())).join(".");
        let (random, mut signature) = (aws_lc_rs::rand::SystemRandom::new(), [0; 256]);
        pairs[key].sign(&RSA_PKCS1_SHA256, &random, message.as_bytes(), &mut signature).unwrap();
        let script = format!("AUTH app {message}.{} => {reply}", BASE64.encode(signature));
        converse(&mut server.client().unwrap(), &script);
    }
}
