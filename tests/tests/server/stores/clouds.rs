//! Tests the archive in Google Cloud Storage and Azure, and the loss of all nodes in every store.
//!
//! With `QUORING_TEST_AZURITE`, the tests named `azure_…` use that connection string.

use std::time::{Duration, Instant};

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use base::machine::tls::TlsSettings;
use base64::prelude::{BASE64_STANDARD, Engine};
use harness::cases::converse;
use harness::ports::Port;
use harness::server::{binary, ctl_binary};
use harness::{Client, Server, encryption};
use runtime::tls::client::Connector;
use serde_json::json;

use super::Site;
use super::mock::{LOST, SECRET};

const GOOGLE_TOKEN: &str = "GOOGLE_OAUTH_ACCESS_TOKEN=hidden";
const AZURE_SAS: &str = "AZURE_STORAGE_SAS_TOKEN=?sv=1&sig=hidden";
const AZURE_CLIENT: &str = "AZURE_CLIENT_ID=client AZURE_TENANT_ID=tenant";

/// A store, whose credentials are in the site's file `credentials`.
struct Store {
    site: Site,
    /// A prefix for archives.
    root: String,
    endpoint: String,
    variables: &'static str,
}

impl Store {
    fn s3() -> Store {
        let text = "[default]\naws_access_key_id=fixed\naws_secret_access_key=hidden";
        Store::at_mock("s3", "", text, "AWS_SHARED_CREDENTIALS_FILE=credentials")
    }

    fn google() -> Store {
        let variables = "GOOGLE_APPLICATION_CREDENTIALS=credentials";
        Store::at_mock("gs", "/gs", &google_key("known"), variables)
    }

    fn mocked_azure() -> Store {
        let text = "AZURE_STORAGE_KEY=a2V5";
        Store::at_mock("az", "/account", text, "AZURE_CREDENTIALS_FILE=credentials")
    }

    fn azure() -> Store {
        let mut store = Store::mocked_azure();
        if let Ok(connection) = std::env::var("QUORING_TEST_AZURITE") {
            let text = format!("AZURE_STORAGE_CONNECTION_STRING={connection}");
            store.site.write("credentials", &text);
            store.endpoint = connection.split_once("BlobEndpoint=").unwrap().1.into();
            store.root += store.site.home.path().file_name().unwrap().to_str().unwrap();
        }
        store
    }

    fn at_mock(scheme: &str, path: &str, credentials: &str, variables: &'static str) -> Store {
        let site = Site::new(None);
        site.write("credentials", credentials);
        let (root, endpoint) = (format!("{scheme}://bucket/a&b+c"), site.mock.url.clone() + path);
        Store { site, root, endpoint, variables }
    }

    fn start(&self, info: &str) -> Server {
        let Store { site, root, endpoint, variables } = self;
        let flags = format!(
            "--cores 1 --shards 2 --archive-every 100ms --archive {root} --archive-endpoint \
             {endpoint} --enable-debug-command yes"
        );
        let command = site.command(binary().unwrap(), variables);
        let flags = Vec::from_iter(flags.split(' '));
        let server = Server::start_by(command, &site.home.path().join("data"), &flags).unwrap();
        server.client().unwrap().await_reply("INFO archive", info).unwrap();
        server
    }

    /// As [`Site::check`].
    #[track_caller]
    fn check(&self, variables: &str, words: &str, expected: Result<(), &str>) -> String {
        let words = format!("{words} --archive-endpoint {}", self.endpoint);
        self.site.check(variables, &words.replace('@', &self.root), expected)
    }

    /// Runs `quoring-ctl` without credentials in its environment. It must succeed.
    #[track_caller]
    fn ctl(&self, words: &str) -> String {
        let mut command = self.site.command(ctl_binary().unwrap(), "");
        let output = command.args(words.replace('@', &self.root).split(' ')).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{words}: {said}");
        said
    }

    /// Installs a node's bundle, and starts the node with the variables that this prints.
    fn install(&self, plan: &str, node: u8) -> (String, Server) {
        let said = self.ctl(&format!("install {plan}/127.0.0.{node}.bundle --prefix {node}"));
        let line = said.trim().lines().last().unwrap();
        let variables = line.split_once("quoring --config").unwrap().0.replace('"', "");
        let (command, home) = (self.site.command(binary().unwrap(), &variables), &self.site.home);
        let data = home.path().join(format!("{node}/data"));
        let flags = ["--config", &format!("{node}/quoring.toml")];
        (variables, Server::start_waiting_by(command, &data, &flags).unwrap())
    }

    fn log_in(&self, server: &Server) -> Client {
        let kit = self.site.home.path().join("plan/kit");
        let ca_file = kit.join("ca.crt").display().to_string();
        let tls = Connector::new(&TlsSettings { ca_file, ..Default::default() }, None, false);
        let mut client = Client::connect_with(server.address(), Some(&tls.unwrap())).unwrap();
        let password = std::fs::read_to_string(kit.join("password")).unwrap();
        converse(&mut client, &format!("AUTH {} => OK", password.trim()));
        client
    }
}

fn google_key(account: &str) -> String {
    let der = KeyPair::generate(KeySize::Rsa2048).unwrap().as_der().unwrap();
    let key = BASE64_STANDARD.encode(der.as_ref());
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n");
    json!({"type": "service_account", "private_key_id": "1", "private_key": pem,
        "client_email": account})
    .to_string()
}

/// A planned cluster is rehearsed, lost and recovered. Then a standby takes over by force.
fn check_disasters(store: &Store) {
    let _own_key = encryption::exempt("the plan has its own key");
    let ports = Port::reserve_row(2).unwrap();
    let (client_port, peer_port, endpoint) = (ports[0].number, ports[1].number, &store.endpoint);
    let settings = format!(
        "tls-port={client_port} peer-port={peer_port} shards=2 cores=1 archive-every=200ms \
         archive-endpoint={endpoint}"
    );
    let settings = settings.replace(' ', " --set ");
    store.ctl(&format!(
        "plan 127.0.0.1 127.0.0.2 127.0.0.3 --out plan --archive @/first --archive-credentials \
         credentials --set {settings}"
    ));
    let lost = [1, 2, 3].map(|node| store.install("plan", node));
    let said = store.ctl("--profile plan/profile.toml init");
    assert_eq!(said.matches("ok: the archive restores").count(), 3, "{said}");
    converse(&mut store.log_in(&lost[0].1), "SET k first => OK");
    store.ctl("--profile plan/profile.toml archive mark @/first last");
    let variables = lost.map(|(variables, _)| variables);

    store.ctl("plan 127.0.0.4 --out plan --recover --archive @/second");
    let (_, successor) = store.install("plan", 4);
    store.ctl("--profile plan/profile.toml restore --latest --cluster --fence");
    let mut at_successor = store.log_in(&successor);
    converse(&mut at_successor, "GET k => first; SET k second => OK");

    let returned = Vec::from_iter((1..).zip(&variables).map(|(node, variables)| {
        let command = store.site.command(binary().unwrap(), variables);
        let data = store.site.home.path().join(format!("{node}/data"));
        Server::launch(command, &data, &["--config", &format!("{node}/quoring.toml")]).unwrap()
    }));
    store.log_in(&returned[0]).await_reply("SET k stale", "READONLY").unwrap();
    drop(returned);

    store.ctl("plan 127.0.0.5 --out west --archive @/third --standby-of plan/kit");
    let (_, standby) = store.install("west", 5);
    store.ctl("--profile west/profile.toml init");
    let mut at_standby = store.log_in(&standby);
    converse(&mut at_successor, "SET k third => OK");
    at_standby.await_reply("GET k", "third").unwrap();
    store.ctl("--profile west/profile.toml promote --force");
    converse(&mut at_standby, "SET k fourth => OK");
    at_successor.await_reply("SET k stale", "READONLY").unwrap();
}

#[test]
fn s3_serves_recovery_and_standby() {
    check_disasters(&Store::s3());
}

#[test]
fn google_serves_recovery_and_standby() {
    check_disasters(&Store::google());
}

#[test]
fn azure_serves_recovery_and_standby() {
    check_disasters(&Store::azure());
}

/// The value exceeds the limit for replies other than objects.
fn check_expiry_and_restore(store: &Store) {
    let (server, variables) = (store.start("archive_status:ok"), store.variables);
    let mut client = server.client().unwrap();
    let mut rng = engine::rng::Rng::new(1);
    let value: String = (0..9 << 16).map(|_| format!("{:016x}", rng.next_u64())).collect();
    client.run(&format!("SET k {value}")).unwrap();
    let at = format!("--at {}", server.address());
    store.check(variables, &format!("archive mark @ large {at}"), Ok(()));
    let has_log_object = |number: u64| {
        let import = format!("import @/log/{:016x} --check", !number);
        !store.check(variables, &import, Err("")).contains("no such object")
    };
    let oldest = (0..100).find(|number| has_log_object(*number)).unwrap();
    converse(&mut client, "CONFIG SET archive-window 100ms => OK; ARCHIVE BASE");
    let began = Instant::now();
    while has_log_object(oldest) {
        assert!(began.elapsed() < Duration::from_secs(60), "nothing has expired");
        client.run("INCR n").unwrap();
    }
    converse(&mut client, "CONFIG SET archive-window 1d => OK");
    store.check(variables, &format!("archive mark @ end {at}"), Ok(()));
    store.check(variables, "archive verify @", Ok(()));
    store.check(variables, "restore @ --to-mark end --dir new", Ok(()));
    let flags = ["--enable-debug-command", "yes"];
    let restored = Server::start(&store.site.home.path().join("new"), &flags).unwrap();
    let digest = restored.client().unwrap().run("DEBUG DIGEST").unwrap();
    assert_eq!(digest, client.run("DEBUG DIGEST").unwrap());
    client.await_reply("INFO archive", "archive_status:ok").unwrap();
}

#[test]
fn google_archive_expires_and_restores() {
    check_expiry_and_restore(&Store::google());
}

#[test]
fn azure_archive_expires_and_restores() {
    check_expiry_and_restore(&Store::azure());
}

#[test]
fn archive_outlasts_faults_and_a_change_of_credentials() {
    let unknown_sas = "AZURE_STORAGE_SAS_TOKEN=sig=unknown".into();
    for (store, wrong, right, refusal) in [
        (Store::google(), google_key("unknown"), google_key("known"), "AccessDenied"),
        (Store::mocked_azure(), unknown_sas, AZURE_SAS.into(), "AuthenticationFailed"),
    ] {
        store.start("archive_status:ok").kill().unwrap();
        store.site.write("credentials", &wrong);
        let server = store.start(refusal);
        store.site.write("credentials", &right);
        let faults = [("PUT", LOST, ""), ("PUT", 503, "ServerBusy"), ("GET", 429, "")];
        store.site.mock.state().faults.extend(faults);
        store.site.write_until(&server, |state| state.faults.is_empty());
        let mark = format!("archive mark @ end --at {}", server.address());
        store.check(store.variables, &mark, Ok(()));
        assert!(!store.check(store.variables, "archive verify @", Ok(())).contains("gap"));
    }
}

/// The site's variables point every metadata address at the mock.
#[test]
fn metadata_is_asked_only_with_the_setting() {
    for (store, source) in
        [(Store::google(), "google instance"), (Store::mocked_azure(), "azure instance")]
    {
        let issued = || std::mem::take(&mut store.site.mock.state().issued);
        store.check("", "archive list @", Err("give --archive-instance-metadata yes"));
        assert_eq!(issued(), [""; 0]);
        let list = "archive list @ --archive-instance-metadata";
        store.check("", &format!("{list} yes"), Err("there is no archive"));
        assert_eq!(issued(), [source]);
        store.check(store.variables, &format!("{list} yes"), Err("there is no archive"));
        let other = Site::new(None);
        store.check("", &format!("{list} {}", other.mock.url), Err("there is no archive"));
        assert_eq!((issued(), &*other.mock.state().issued), (vec![], &[source.to_owned()][..]));
    }
}

#[test]
fn credentials_come_from_each_source_without_a_fallback() {
    let list = "archive list @ --archive-instance-metadata yes";
    let (google, azure, reached) = (Store::google(), Store::mocked_azure(), "there is no archive");
    google.check(GOOGLE_TOKEN, list, Err(reached));
    google.site.write("federated", r#"{"type": "external_account"}"#);
    google.check("GOOGLE_APPLICATION_CREDENTIALS=federated", list, Err("external_account"));
    google.check("GOOGLE_APPLICATION_CREDENTIALS=absent", list, Err("cannot read the file for"));
    google.site.write(".config/gcloud/application_default_credentials.json", &google_key("known"));
    google.check("", list, Err(reached));
    assert_eq!(google.site.mock.state().issued, [""; 0]);

    azure.site.write("token", SECRET);
    for (variables, expected) in [
        (AZURE_SAS.into(), reached),
        ("AZURE_STORAGE_CONNECTION_STRING=AccountName=account;AccountKey=a2V5".into(), reached),
        ("AZURE_STORAGE_KEY=hidden!".into(), "the credentials for Azure are invalid"),
        (format!("{AZURE_CLIENT} AZURE_FEDERATED_TOKEN_FILE=token"), reached),
        (
            format!("{AZURE_CLIENT} AZURE_FEDERATED_TOKEN_FILE=absent"),
            "file for AZURE_FEDERATED_TOKEN_FILE",
        ),
        (format!("{AZURE_CLIENT} AZURE_CLIENT_SECRET=hidden"), reached),
        (format!("{AZURE_CLIENT} AZURE_CLIENT_SECRET=wrong"), "invalid_client (HTTP 401)"),
        ("AZURE_CLIENT_SECRET=hidden".into(), "is set without AZURE_CLIENT_ID"),
    ] {
        azure.check(&variables, list, Err(expected));
    }
    assert!(azure.site.mock.state().issued.iter().all(|source| source == "entra"));
}

#[test]
fn refusals_name_their_cause_and_no_secret() {
    for (store, variables, scheme, remedy) in [
        (Store::google(), GOOGLE_TOKEN, "gs", "NoSuchBucket (HTTP 404): create the bucket"),
        (Store::mocked_azure(), AZURE_SAS, "az", "(HTTP 404): create the container"),
    ] {
        store.check(variables, &format!("archive list {scheme}://other"), Err(remedy));
        store.check(variables, &format!("import {scheme}://other/f --check"), Err(remedy));
        store.check(variables, &format!("archive list {scheme}://b/../c"), Err("/PREFIX"));
        store.site.mock.state().faults.extend([("GET", 200, "Page"); 4]);
        store.check(variables, "archive list @", Err("cannot list"));
        store.site.mock.state().faults = [("GET", 503, "ServerBusy"); 4].into();
        store.check(variables, "archive list @", Err("ServerBusy (HTTP 503)"));
        store.site.mock.state().objects.insert("a&b+c/f".into(), b"REDIS0003\xff".into());
        store.check(variables, "import @/f --check", Ok(()));
    }
    let (azure, archived) = (Store::mocked_azure(), ("GET", 409, "BlobArchived"));
    azure.site.mock.state().faults.push_back(archived);
    azure.check(AZURE_SAS, "import @/f --check", Err("moved to the archive tier"));
    for (variable, scheme) in
        [("GOOGLE_APPLICATION_CREDENTIALS", "gs"), ("AZURE_CREDENTIALS_FILE", "az")]
    {
        let list = format!("archive list {scheme}://bucket");
        let said = azure.check(&format!("{variable}=pasted-key"), &list, Err(variable));
        assert!(!said.contains("pasted-key"), "{said}");
    }
}

#[test]
fn deletion_that_azure_refuses_within_a_batch_names_the_right() {
    let store = Store::mocked_azure();
    let server = store.start("archive_status:ok");
    store.site.mock.state().faults.extend([("DELETE", 403, ""); 10_000]);
    let mut client = server.client().unwrap();
    converse(&mut client, "CONFIG SET archive-window 100ms => OK; ARCHIVE BASE");
    let began = Instant::now();
    while !client.run("INFO archive").unwrap().flat().contains("the deletion is refused") {
        assert!(began.elapsed() < Duration::from_secs(60), "no refusal was reported");
        client.run("INCR n").unwrap();
    }
}

#[test]
fn plan_needs_the_credentials_of_its_own_service() {
    let (google, azure) = (Store::google(), Store::mocked_azure());
    let plan = |store: &Store, scheme, flags, expected| {
        store.site.check("", &format!("plan db1 --archive {scheme}://b/p{flags}"), Err(expected))
    };
    plan(&google, "gs", "", "need access to Google Cloud Storage");
    plan(&google, "az", " --archive-credentials credentials", "AZURE_STORAGE_KEY=KEY");
    plan(&azure, "gs", " --archive-credentials credentials", "not the JSON key");
}
