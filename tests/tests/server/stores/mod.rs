//! Tests the archive in S3. Each process's environment points all endpoints at the mock.
//!
//! - `clouds`: the other stores, and what all have in common.

mod clouds;
mod mock;

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::Server;
use harness::certificates::Authority;
use harness::encryption::give_key;
use harness::server::{binary, ctl_binary};
use mock::{LOST, Mock, PROXIED, SECRET, State};
use tempfile::TempDir;

const ARCHIVE: &str = "s3://bucket/a&b+c";
const KEYS: &str = "AWS_ACCESS_KEY_ID=fixed AWS_SECRET_ACCESS_KEY=hidden";
const ROLE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn:role";

struct Site {
    mock: Mock,
    home: TempDir,
}

impl Site {
    fn new(tls: Option<&Authority>) -> Site {
        Site { mock: Mock::start(tls), home: tempfile::tempdir().unwrap() }
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn command(&self, program: PathBuf, variables: &str) -> Command {
        let (url, address) = (&self.mock.url, self.mock.url.split_once("//").unwrap().1);
        let mut command = Command::new(program.canonicalize().unwrap());
        command.env_clear().current_dir(&self.home).env("HOME", self.home.path());
        command.env("AWS_ENDPOINT_URL", &self.mock.url);
        command.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", &self.mock.url);
        command.envs(["GCE_METADATA_HOST", "GCE_METADATA_IP"].map(|name| (name, address)));
        command.env("IDENTITY_ENDPOINT", format!("{url}/metadata/identity/oauth2/token"));
        command.env("AZURE_AUTHORITY_HOST", format!("{url}/"));
        command.envs(variables.split(' ').filter_map(|pair| pair.split_once('=')));
        give_key(&mut command);
        command
    }

    fn start(&self, variables: &str) -> Server {
        self.start_with(variables, "", "archive_status:ok")
    }

    fn start_with(&self, variables: &str, more: &str, info: &str) -> Server {
        let flags =
            ["--cores", "1", "--shards", "2", "--archive-every", "100ms", "--archive", ARCHIVE];
        let flags = Vec::from_iter(flags.into_iter().chain(more.split_whitespace()));
        let command = self.command(binary().unwrap(), variables);
        let server = Server::start_by(command, &self.home.path().join("data"), &flags).unwrap();
        server.client().unwrap().await_reply("INFO archive", info).unwrap();
        server
    }

    /// Runs `quoring-ctl`, and returns its output. `@` stands for the archive.
    #[track_caller]
    fn check(&self, variables: &str, words: &str, expected: Result<(), &str>) -> String {
        let mut command = self.command(ctl_binary().unwrap(), variables);
        let output = command.args(words.replace('@', ARCHIVE).split(' ')).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.success(), expected.is_ok(), "{words}: {said}");
        assert!(said.contains(expected.err().unwrap_or("")) && !said.contains(SECRET), "{said}");
        said
    }

    fn write_until(&self, server: &Server, is_reached: impl Fn(&State) -> bool) {
        let (mut client, began) = (server.client().unwrap(), Instant::now());
        while !is_reached(&self.mock.state()) {
            assert!(began.elapsed() < Duration::from_secs(60));
            client.run("INCR n").unwrap();
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn archive_over_tls_outlasts_faults_expires_and_restores() {
    let ca = Authority::create().unwrap();
    let site = Site::new(Some(&ca));
    let keys = format!("{KEYS} AWS_CA_BUNDLE={}", ca.path("ca.crt"));
    site.mock.state().objects.insert("a&b+c/log/".into(), Vec::new());
    let server = site.start(&keys);
    let mut client = server.client().unwrap();
    let mut first: Vec<String> = site.mock.state().objects.keys().cloned().collect();
    // The data keys of an encrypted archive do not expire.
    first.retain(|name| !name.contains("/keys/"));
    let faults = [("PUT", 409, "ConditionalRequestConflict"), ("PUT", LOST, ""), ("GET", 503, "")];
    site.mock.state().faults.extend(faults);
    let value: String = (0..20_000u64).map(|n| n.pow(4).to_string()).collect();
    client.run(&format!("SET k {value}")).unwrap();
    site.write_until(&server, |state| state.faults.is_empty());
    client.run("CONFIG SET archive-window 100ms").unwrap();
    client.run("ARCHIVE BASE").unwrap();
    // The folder and the probe stay.
    let left = |state: &State| first.iter().filter(|key| state.objects.contains_key(*key)).count();
    site.write_until(&server, |state| left(state) == 2);

    site.check(KEYS, "archive list @", Err("unknown CA"));
    site.check(&keys, "archive verify @", Ok(()));
    site.check(&keys, "changes @", Ok(()));
    site.check(&keys, "restore @ --latest --dir new", Ok(()));
    let restored = Server::start(&site.home.path().join("new"), &[]).unwrap();
    assert_eq!(restored.client().unwrap().run("GET k").unwrap().flat(), value);
}

#[test]
fn credentials_come_from_each_source_and_are_renewed() {
    let (site, list) = (Site::new(None), "archive list @");
    site.write("token", "first");
    let server = site.start(ROLE);
    site.write("token", "hidden\n");
    site.write_until(&server, |state| state.issued.last().unwrap() == "sts hidden");
    server.kill().unwrap();

    site.check("", list, Err("no credentials"));
    let with_metadata = format!("{list} --archive-instance-metadata {}", site.mock.url);
    site.check("AWS_EC2_METADATA_DISABLED=true", &with_metadata, Err("forbids"));
    site.mock.state().faults.push_back(("POST", 400, "InvalidIdentityToken"));
    site.check(ROLE, &with_metadata, Err("web identity: InvalidIdentityToken"));
    assert!(site.mock.state().issued.iter().all(|it| it.starts_with("sts")));
    site.check("", &with_metadata, Ok(()));
    assert_eq!(site.mock.state().issued.last().unwrap(), "instance hidden");

    let container = format!("AWS_CONTAINER_CREDENTIALS_FULL_URI={}/container", site.mock.url);
    site.check(&format!("{container} AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token"), list, Ok(()));
    assert_eq!(site.mock.state().issued.last().unwrap(), "container hidden");

    site.write(".aws/credentials", "[p]\naws_access_key_id=fixed\naws_secret_access_key=hidden");
    site.check("AWS_PROFILE=p", list, Ok(()));
    site.check("AWS_DEFAULT_PROFILE=p", list, Ok(()));
    site.check(&format!("AWS_PROFILE=p {ROLE}"), list, Ok(()));
    assert_eq!(site.mock.state().issued.last().unwrap(), "sts hidden");
    site.check("AWS_PROFILE=q", list, Err("no file of profiles"));
}

#[test]
fn refusals_name_their_cause() {
    let (site, list) = (Site::new(None), "archive list @");
    site.check(KEYS, "archive list s3://other", Err("NoSuchBucket (HTTP 404): create the bucket"));
    site.check(&KEYS.replace("fixed", "other"), list, Err("InvalidAccessKeyId"));
    site.check("AWS_ACCESS_KEY_ID=fixed", list, Err("without AWS_SECRET_ACCESS_KEY"));
    site.mock.state().faults.extend([("GET", 404, "NoSuchKey")]);
    site.check(KEYS, list, Err("without the bucket's name"));
    site.mock.state().faults.extend([("GET", 400, "")]);
    site.check(KEYS, list, Err("with https://"));
    site.mock.state().faults.extend([("GET", 200, "")]);
    site.check(KEYS, list, Err("an unexpected reply"));
    site.mock.state().faults.extend([("GET", 503, "SlowDown"); 5]);
    site.check(KEYS, list, Err("SlowDown"));
    site.check(KEYS, list, Err("there is no archive"));
    for location in ["ftp://bucket", "s3:/bucket", "s3://", &site.mock.url] {
        let command = site.command(binary().unwrap(), KEYS);
        let said = Server::refuses_by(command, site.home.path(), &["--archive", location]);
        assert!(said.unwrap().contains("s3://BUCKET/PREFIX"));
    }
}

#[test]
fn large_objects_go_in_encrypted_parts_only_where_that_is_conditional() {
    let mut rng = engine::rng::Rng::new(1);
    let value: String = (0..12 << 16).map(|_| format!("{:016x}", rng.next_u64())).collect();
    for (completes_always, parts) in [(false, 2), (true, 1)] {
        let site = Site::new(None);
        *site.mock.state() = State { completes_always, kms_key: "k", ..State::default() };
        let flags = "--archive-sse aws:kms --archive-sse-kms-key-id k";
        let server = site.start_with(KEYS, flags, "archive_status:ok");
        server.client().unwrap().run(&format!("SET k {value}")).unwrap();
        site.write_until(&server, |state| state.objects.values().any(|it| it.len() > 10 << 20));
        site.check(KEYS, &format!("archive verify @ {flags}"), Ok(()));
        assert_eq!(site.mock.state().parts_max, parts);
    }
}

#[test]
fn errors_inside_200_and_false_listings_are_noticed() {
    let site = Site::new(None);
    let server = site.start(KEYS);
    site.mock.state().faults.extend([("PUT", 200, "InternalError"); 4]);
    site.write_until(&server, |state| state.faults.is_empty());
    server.await_line("InternalError (HTTP 200)", Duration::from_secs(60)).unwrap();
    server.kill().unwrap();
    site.check(KEYS, "archive verify @", Ok(()));
    site.mock.state().lists_nothing = true;
    site.start_with(KEYS, "", "does not list it");
}

#[test]
fn download_through_a_proxy_outlasts_throttling() {
    let site = Site::new(None);
    site.mock.state().objects.insert("f".into(), b"REDIS0003\xff".into());
    site.mock.state().faults.extend([("GET", 503, "SlowDown"); 4]);
    let proxy = site.mock.url.replace("//", "//Aladdin:open%20sesame@");
    let variables = format!("{KEYS} http_proxy={proxy} AWS_ENDPOINT_URL={PROXIED}");
    site.check(&variables, "import s3://bucket/f --check", Ok(()));
    // The example of RFC 7617.
    assert_eq!(site.mock.state().proxy_login, "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
}

#[test]
#[ignore = "needs openssl"]
fn self_signed_certificate_needs_trust_its_name_and_its_dates() {
    let (ca, reached) = (Authority::create().unwrap(), "there is no archive");
    let check = |variable, file, expected| {
        let variables = format!("{KEYS} {variable}={}", ca.path(file));
        Site::new(Some(&ca)).check(&variables, "archive list @", Err(expected));
    };
    for (names, expected) in [
        ("other -addext subjectAltName=IP:127.0.0.1", reached),
        ("127.0.0.1", reached),
        ("127.0.0.1 -addext subjectAltName=DNS:other", "another name"),
    ] {
        ca.openssl(&format!("req -x509 -key server.key -out server.crt -subj /CN={names}"))
            .unwrap();
        check("AWS_CA_BUNDLE", "server.crt", expected);
        check("SSL_CERT_FILE", "server.crt", expected);
        check("AWS_CA_BUNDLE", "ca.crt", "give --archive-ca-file");
    }
    ca.issue_expired("server").unwrap();
    check("AWS_CA_BUNDLE", "server.crt", "has expired");
}
