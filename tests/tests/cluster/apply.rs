//! Tests `quoring-ctl apply`, and the profile's and the kit's part in other commands.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use harness::cases::converse;
use harness::server::ctl_binary;
use harness::site::Site;
use harness::{Client, Server, encryption};

use super::plan::{
    PROFILE, await_output, connector, formed, install, log_in, plan, restart, secret, start,
};

fn command(site: &Site, words: &str) -> Command {
    let ctl = ctl_binary().unwrap();
    let mut command = Command::new(&ctl);
    command.args(site.expand(words).split(' ')).stdin(Stdio::null());
    // The last number of a host names its directory.
    let install = format!("{} install --prefix @${{HOST##*.}}", ctl.display());
    command.env("QUORING_INSTALL_COMMAND", site.expand(&install));
    command.env("QUORING_RESTART_COMMAND", site.expand("touch @restart-${HOST##*.}"));
    command
}

#[track_caller]
fn run(command: &mut Command, code: i32) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {text}");
    text
}

#[track_caller]
fn apply(site: &Site, flags: &str, code: i32) -> String {
    run(&mut command(site, format!("{PROFILE} apply {flags}").trim()), code)
}

/// Stands in for systemd while `apply` runs. Returns the nodes that it has restarted, at most
/// `count_max` before it kills the command.
fn supervise(site: &Site, nodes: &mut Vec<Server>, flags: &str, count_max: usize) -> Vec<u8> {
    let mut child = command(site, format!("{PROFILE} apply {flags}").trim()).spawn().unwrap();
    let (mut restarted, began) = (Vec::new(), Instant::now());
    while child.try_wait().unwrap().is_none() && began.elapsed().as_secs() < 120 {
        for node in
            (1..=3).filter(|node| fs::remove_file(site.path(&format!("restart-{node}"))).is_ok())
        {
            restarted.push(node);
            if restarted.len() == count_max {
                child.kill().unwrap();
            }
            nodes.remove(usize::from(node) - 1).stop().unwrap();
            nodes.insert(usize::from(node) - 1, restart(site, node));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    child.kill().unwrap();
    assert!(child.wait().unwrap().success() || restarted.len() == count_max);
    restarted
}

#[test]
fn settings_change_one_node_at_a_time_and_an_interrupted_run_resumes() {
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    let (_ports, nodes) = formed(&site, "--set maxmemory=1gb");
    let mut client = log_in(&site, &nodes[0]);
    converse(&mut client, "SET k v; CONFIG REWRITE => OK");
    assert!(apply(&site, "--dry-run", 0).contains("matches"));
    assert!(!install(&site, 1).contains("differs"));

    let before = site.files("plan");
    assert!(apply(&site, "--set maxmemory=2gb --new-key --dry-run", 1).contains("maxmemory is"));
    for (flags, why) in [
        ("--set election-timeout-ms=900", "cannot change"),
        ("--set shards=4", "split"),
        ("--set 127.0.0.2/read-replica=yes", "127.0.0.2 is not a read replica"),
        ("--set proxy-protocol-from=127.0.0.0/8", "this machine's address"),
    ] {
        assert!(apply(&site, flags, 2).contains(why), "{flags}");
    }
    assert!(site.files("plan") == before);
    apply(&site, "--set maxmemory=2gb", 0);
    converse(&mut client, "CONFIG GET maxmemory => maxmemory 2147483648; CONFIG SET maxmemory 3gb");
    assert!(apply(&site, "", 2).contains("running values of maxmemory"));

    let (mut nodes, flags) = (Vec::from(nodes), "--set 127.0.0.2/zone=b --set cores=1 --yes");
    let mut restarted = supervise(&site, &mut nodes, flags, 1);
    assert!(await_output(&site, "status", "loss of 1 node").contains("apply is unfinished"));
    restarted.extend(supervise(&site, &mut nodes, "", usize::MAX));
    restarted.sort_unstable();
    assert_eq!(restarted, [1, 2, 3]);
    converse(&mut log_in(&site, &nodes[1]), "CONFIG GET zone => zone b; GET k => v");

    // A bundle from before a split still joins.
    fs::copy(site.path("plan/127.0.0.3.bundle"), site.path("old.bundle")).unwrap();
    await_output(&site, "split --shards 4", "kit and the bundles are updated");
    assert!(apply(&site, "", 0).contains("its files differ in shards"));
    drop(nodes.pop());
    let status = await_output(&site, "status", "Node 3 is down");
    assert!(status.contains("Degraded; the loss of one more node stops it"), "{status}");
    fs::remove_dir_all(site.path("3")).unwrap();
    fs::rename(site.path("old.bundle"), site.path("plan/127.0.0.3.bundle")).unwrap();
    let mut successor = start(&site, 3);
    successor.await_ready().unwrap();
    log_in(&site, &successor).await_reply("INFO server", "shards:4").unwrap();
}

#[test]
fn setting_dropped_from_the_plan_returns_to_its_default_unless_it_protects() {
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    let (_ports, nodes) =
        formed(&site, "--set maxmemory-policy=allkeys-lru --set archive-window=90d");
    let mut client = log_in(&site, &nodes[0]);
    converse(&mut client, "CONFIG SET timeout 500 => OK");
    let path = site.path("plan/kit/plan.toml");
    let plan = fs::read_to_string(&path).unwrap();
    let kept = plan.lines().filter(|line| !line.contains("allkeys-lru") && !line.contains("90d"));
    fs::write(&path, Vec::from_iter(kept).join("\n")).unwrap();
    assert!(apply(&site, "--yes", 0).contains("CONFIG RESET archive-window"));
    converse(
        &mut client,
        "CONFIG GET archive-window maxmemory-policy timeout => \
         archive-window 90d maxmemory-policy noeviction timeout 500",
    );
    assert!(!fs::read_to_string(site.path("1/quoring.toml")).unwrap().contains("maxmemory-policy"));
    assert!(apply(&site, "--dry-run", 0).contains("matches"));
}

/// Tries the password at a node that is joining, until the node refuses it. Before that, the node
/// knows only its own file, and must neither serve nor forward a command.
fn use_revoked_password(site: &Site, node: &Server, password: &str) {
    let (began, connector) = (std::time::Instant::now(), connector(site));
    loop {
        assert!(began.elapsed().as_secs() < 60);
        let Ok(mut client) = Client::connect_with(node.address(), Some(&connector)) else {
            continue;
        };
        if client
            .run(&format!("AUTH {password}"))
            .is_ok_and(|it| it.flat().starts_with("WRONGPASS"))
        {
            return;
        }
        let commands =
            ["READONLY", "GET k", "ACL SETUSER x on nopass", "CONFIG GET dir", "SET k w"];
        // The session lasts until the node ends it, so it spans the moment of joining.
        for command in commands.iter().cycle().take_while(|_| began.elapsed().as_secs() < 60) {
            let Ok(reply) = client.run(command).map(|it| it.flat()) else { break };
            if reply.starts_with("NOAUTH") {
                break;
            }
            let is_refused = ["LOADING", "CLUSTERDOWN"].iter().any(|it| reply.starts_with(it));
            assert!(is_refused || *command == "READONLY", "{command}: {reply}");
        }
    }
}

#[test]
fn secrets_change_with_one_command_and_outdated_files_revive_none() {
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    let (_ports, nodes) = formed(&site, "");
    converse(&mut log_in(&site, &nodes[0]), "SET k v => OK");
    let secrets = || ["password", "cluster-token", "data.key"].map(|name| secret(&site, name));
    let first = secrets();

    // The second machine cannot be reached, so the first run stops with a key on one node.
    site.copy("plan", "before-key");
    let mut interrupted = command(&site, &format!("{PROFILE} apply --new-key --new-token --renew"));
    let install = "f() { [ $HOST$2 != 127.0.0.2--reconfigure ] && CTL install --prefix @${HOST##*.} $1 $2; }; f";
    let install = site.expand(install).replace("CTL", ctl_binary().unwrap().to_str().unwrap());
    assert!(run(interrupted.env("QUORING_INSTALL_COMMAND", install), 2).contains("UNFINISHED"));
    assert!(site.ctl(&format!("{PROFILE} status"), false).contains("is unfinished"));
    site.ctl(&format!("{PROFILE} archive verify"), true);
    apply(&site, "", 0);
    site.ctl(&format!("{PROFILE} archive verify"), true);
    assert_eq!(
        fs::read_to_string(site.path("2/data.key")).unwrap().trim(),
        secret(&site, "data.key")
    );
    let outdated = |words: &str, code| {
        run(&mut command(&site, &format!("--profile @before-key/profile.toml {words}")), code)
    };
    assert!(outdated("status", 1).contains("CANNOT RESTORE"));
    assert!(outdated("apply --yes", 2).contains("Nothing was changed"));

    site.copy("plan", "before-password");
    apply(&site, "--new-password --on-call", 0);
    assert!(first.iter().zip(secrets()).all(|(old, new)| *old != new));
    assert!(
        run(&mut command(&site, "--profile @before-password/profile.toml apply --yes"), 2)
            .contains("outdated")
    );
    let [_first, _second, third] = nodes;
    drop(third);
    fs::remove_dir_all(site.path("3")).unwrap();
    site.copy("before-password/127.0.0.3.bundle", "plan/127.0.0.3.bundle");
    let mut successor = start(&site, 3);
    use_revoked_password(&site, &successor, &first[0]);
    successor.await_ready().unwrap();
    await_output(&site, "status", "tolerates the loss of 1 node");
    converse(&mut log_in(&site, &successor), "GET k => v");
    assert!(apply(&site, "", 0).contains("127.0.0.3: wrote requirepass"));

    let on_call = |words: &str, succeeds| {
        site.ctl(&format!("--profile @plan/on-call/profile.toml {words}"), succeeds)
    };
    let document: serde_json::Value =
        serde_json::from_str(&on_call("status --json", true)).unwrap();
    assert_eq!(document["health"]["spare_nodes"], 1);
    assert!(document["unfinished_not_checked"].is_null(), "{document}");
    assert!(site.ctl(&format!("{PROFILE} archive mark --help"), true).contains("[ARCHIVE]"));
    ["nodes", "events", "can-stop 127.0.0.1 --wait 30"]
        .iter()
        .for_each(|words| _ = on_call(words, true));
    let load: serde_json::Value =
        serde_json::from_str(&on_call("top --json --interval 1 --no-keys", true)).unwrap();
    assert_eq!(["notes", "nodes"].map(|it| load[it].as_array().unwrap().len()), [0, 3], "{load}");
    assert!(on_call("remove-node 1", false).contains("NOPERM"));
    let files =
        String::from_utf8(site.files("plan/on-call").into_values().flatten().collect()).unwrap();
    assert!(secrets().iter().all(|secret| !files.contains(secret)));
}

#[test]
fn profile_finds_a_useful_node_and_respects_the_environment() {
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    let (_ports, nodes) = formed(&site, "");
    converse(&mut log_in(&site, &nodes[1]), "ACL SETUSER other on >p +@all ~*; SET k v");
    let with = |variables: &[(&str, &str)], code| {
        run(
            command(&site, &format!("{PROFILE} delete-keys k* --dry-run"))
                .envs(variables.iter().copied()),
            code,
        )
    };
    for name in ["QUORING_AT", "QUORING_USER", "QUORING_ENCRYPTION_KEY", "QUORING_CACERT"] {
        assert!(with(&[(name, "127.0.0.9:1")], 2).contains(&format!("{name} is set")), "{name}");
    }
    assert!(
        with(&[("QUORING_USER", "other"), ("QUORING_PASSWORD", "wrong")], 2).contains("WRONGPASS")
    );
    with(&[("QUORING_USER", "other"), ("QUORING_PASSWORD", "p")], 0);

    nodes[0].signal(libc::SIGSTOP);
    await_output(&site, "status", "Node 1 is down");
    site.ctl(&format!("{PROFILE} nodes"), true);
}

#[test]
fn planned_standby_reads_its_primary() {
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    let (_ports, nodes) = formed(&site, "");
    converse(&mut log_in(&site, &nodes[0]), "SET k v => OK");
    let refusal =
        site.ctl("plan 127.0.0.4 --out @west --archive @second --set standby-of=@first", false);
    assert!(refusal.contains("--standby-of KIT"), "{refusal}");
    site.ctl("plan 127.0.0.4 --out @west --archive @second --standby-of @plan/kit", true);
    site.copy("west/127.0.0.4.bundle", "plan/127.0.0.4.bundle");
    let standby = start(&site, 4);
    site.ctl("--profile @west/profile.toml init", true);
    log_in(&site, &standby).await_reply("GET k", "v").unwrap();
    assert!(apply(&site, "--new-key", 2).contains("share their key"));
    plan(&site, "--remove 127.0.0.3", true);
    assert!(apply(&site, "", 2).contains("not among the plan's hosts"));
}
