//! Plays the worst days, beside an application that never stops reconnecting.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use archive::catalogue::{Catalogue, Head, log_name};
use archive::object;
use archive::store::ObjectStore;
use harness::cases::converse;
use harness::client::encode;
use harness::ports::Port;
use harness::site::Site;
use harness::{Client, Server, encryption};
use runtime::tls::client::Connector;
use storage::archive::Directory;

use super::plan::{PROFILE, await_output, connector, formed, log_in, plan, restart, secret, start};

const KEY_COUNT: usize = 2_000;
/// The counter in the archive.
const ORDERS: u64 = 9_504;

/// Logs in at each address in turn, reads the number of keys, and increments the counter.
struct Application {
    should_stop: Arc<AtomicBool>,
    /// The numbers of increments, and of replies that refused one with LOADING.
    counts: Arc<[AtomicU64; 2]>,
    thread: JoinHandle<()>,
}

impl Application {
    fn start(addresses: Vec<SocketAddr>, tls: Option<Connector>, login: String) -> Application {
        let should_stop = Arc::<AtomicBool>::default();
        let counts = Arc::<[AtomicU64; 2]>::default();
        let (stop_flag, shared) = (should_stop.clone(), counts.clone());
        let thread = std::thread::spawn(move || {
            let mut last = ORDERS;
            for address in addresses.iter().cycle().take_while(|_| !stop_flag.load(Relaxed)) {
                std::thread::sleep(Duration::from_millis(2));
                let Ok(mut client) = Client::connect_with(*address, tls.as_ref()) else { continue };
                let mut run =
                    |command: &str| client.run(command).map_or(String::new(), |it| it.flat());
                let [_, size, orders] = [&login, "DBSIZE", "INCR orders"].map(&mut run);
                assert!(
                    size.parse().ok().is_none_or(|size: usize| size == KEY_COUNT + 1),
                    "{size} keys"
                );
                if let Ok(orders) = orders.parse() {
                    assert!(orders > last, "the counter went from {last} to {orders}");
                    last = orders;
                    shared[0].fetch_add(1, Relaxed);
                }
                shared[1].fetch_add(orders.starts_with("LOADING Redis").into(), Relaxed);
            }
        });
        Application { should_stop, counts, thread }
    }

    #[track_caller]
    fn await_more(&self, is_served: bool) {
        let (count, began) = (&self.counts[usize::from(!is_served)], Instant::now());
        let goal = count.load(Relaxed) + 12;
        while count.load(Relaxed) < goal {
            assert!(began.elapsed().as_secs() < 60 && !self.thread.is_finished());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn stop(self) {
        self.should_stop.store(true, Relaxed);
        self.thread.join().unwrap();
    }
}

fn fill(client: &mut Client) {
    let value = "v".repeat(4_000);
    let sets = (0..KEY_COUNT).flat_map(|key| encode(&["SET", &key.to_string(), &value]));
    client.send_raw(&Vec::from_iter(sets)).unwrap();
    (0..KEY_COUNT).for_each(|_| assert_eq!(client.read().unwrap().flat(), "OK"));
    converse(client, &format!("SET orders {ORDERS} => OK"));
}

#[test]
fn planned_cluster_never_serves_a_wrong_database_on_its_worst_day() {
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    let (ports, old_nodes) = formed(&site, "");
    let mut client = log_in(&site, &old_nodes[0]);
    fill(&mut client);
    converse(&mut client, "CONFIG SET requirepass current => OK");
    let revoked = secret(&site, "password");
    fs::write(site.path("plan/kit/password"), "current").unwrap();
    site.ctl(&format!("{PROFILE} archive mark last"), true);

    // All volumes are lost, and the nodes start again.
    drop(old_nodes);
    let addresses = (1..=6).map(|node| SocketAddr::from(([127, 0, 0, node], ports[0].number)));
    let application =
        Application::start(addresses.collect(), Some(connector(&site)), "AUTH current".into());
    plan(&site, "--set cores=2", true);
    let volume = |node: u8, name: &str| site.path(&format!("{node}/{name}"));
    (1..=3).for_each(|node| fs::rename(volume(node, "data"), volume(node, "lost")).unwrap());
    let empty_nodes = [1, 2, 3].map(|node| start(&site, node));
    await_output(&site, "status", "restore");
    assert!(site.ctl(&format!("{PROFILE} init"), false).contains("--latest --cluster"));

    // The copy of the kit predates the change of the password.
    fs::write(site.path("plan/kit/password"), &revoked).unwrap();
    let hosts = "127.0.0.4 127.0.0.5 127.0.0.6";
    plan(&site, &format!("{hosts} --recover --archive @second --set maxmemory=4mb --yes"), true);
    drop(empty_nodes);
    let restore = format!("{PROFILE} restore --latest --cluster --fence");
    let stale_nodes = [4, 5, 6].map(|node| start(&site, node));
    assert!(site.ctl(&restore, false).contains("another password"));
    assert!(site.ctl(&format!("{PROFILE} init"), false).contains("awaits a restore"));
    assert!(!site.path("first/seal").exists());
    drop(stale_nodes);
    fs::write(site.path("plan/kit/password"), "current").unwrap();
    plan(&site, "--set cores=2", true);

    // The restore stops halfway, and all nodes restart.
    let nodes = [4, 5, 6].map(|node| start(&site, node));
    assert!(site.ctl(&format!("{restore} --yes"), false).contains("OOM"));
    application.await_more(false);
    drop(nodes);
    let nodes = [4, 5, 6].map(|node| restart(&site, node));
    let status = await_output(&site, "status", "tolerates the loss of 1 node");
    assert!(status.contains("The database is incomplete"), "{status}");
    site.ctl(&format!("{PROFILE} ready"), false);
    assert!(site.ctl(&format!("{PROFILE} export @partial.rdb"), false).contains("LOADING"));
    application.await_more(false);
    let mut client = log_in(&site, &nodes[0]);
    assert!(client.run("AUTH later password").unwrap().flat().starts_with("LOADING"));
    converse(&mut client, "CONFIG SET maxmemory 0 => OK");
    assert!(site.ctl(&restore, true).contains("same moment"));
    application.await_more(true);

    // The old cluster returns.
    for node in 1..=3 {
        fs::remove_dir_all(volume(node, "data")).unwrap();
        fs::rename(volume(node, "lost"), volume(node, "data")).unwrap();
    }
    let mut old_nodes = [1, 2, 3].map(|node| restart(&site, node));
    old_nodes.iter_mut().for_each(|node| node.await_ready().unwrap());
    log_in(&site, &old_nodes[0]).await_reply("INCR orders", "READONLY You can't write").unwrap();
    application.await_more(true);
    application.stop();
    assert!(!secret(&site, "plan.toml").contains("awaits-restore"));
}

/// No node has the setting `awaits-restore`, and only one hears of the restore from the tool.
#[test]
fn cluster_that_a_restore_forms_is_closed_from_its_first_moment() {
    let site = Site::new().unwrap();
    let source = site.start("source", "--archive @first").unwrap();
    fill(&mut source.client().unwrap());
    site.run(&source, "archive mark @first last", true);
    let ports = Port::reserve_row(3).unwrap();
    let peers = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{}", port.number)));
    let start = |(node, port): (u8, &Port)| {
        let flags = format!(
            "--cores 2 --cluster-token secret-token --join {} --peer-port {}",
            peers.join(","),
            port.number
        );
        Server::start_waiting(&site.path(&node.to_string()), &Vec::from_iter(flags.split(' ')))
            .unwrap()
    };
    let nodes = Vec::from_iter((1..).zip(&ports).map(start));
    let application =
        Application::start(nodes.iter().map(Server::address).collect(), None, "PING".into());
    site.run(&nodes[1], "restore @first --latest --cluster --drill", true);
    application.await_more(true);
    application.stop();
    assert!(!site.path("first/seal").exists());
}

#[test]
fn restore_leaves_a_cluster_that_still_writes_unsealed() {
    let site = Site::new().unwrap();
    let source = site.start("source", "--archive @first").unwrap();
    fill(&mut source.client().unwrap());
    site.run(&source, "archive mark @first last", true);
    let application = Application::start(vec![source.address()], None, "PING".into());
    let clone = site.start("clone", "").unwrap();
    let refusal = site.run(&clone, "restore @first --latest --cluster", false);
    assert!(refusal.contains("still writes its archive"), "{refusal}");
    site.run(&clone, "restore @first --latest --cluster --drill", true);
    application.await_more(true);
    application.stop();
    assert!(!site.path("first/seal").exists());

    drop(source);
    let refusal = site.refuses("emptied", "--archive @first").unwrap();
    assert!(refusal.contains("holds a database"), "{refusal}");
}

#[test]
fn second_recovery_from_one_archive_names_the_archive_of_the_first() {
    let site = Site::new().unwrap();
    let source = site.start("source", "--archive @first").unwrap();
    converse(&mut source.client().unwrap(), "SET orders 1 => OK");
    site.run(&source, "archive mark @first last", true);
    drop(source);
    let restore = "restore @first --latest --cluster --fence";
    site.run(&site.start("successor", "--archive @second").unwrap(), restore, true);

    let late = site.start("late", "--archive @third").unwrap();
    let refusal = site.run(&late, restore, false);
    assert!(refusal.contains("lacks later writes") && refusal.contains("second"), "{refusal}");
    converse(&mut late.client().unwrap(), "DBSIZE => 0");
    assert!(site.run(&late, &format!("{restore} --yes"), true).contains("WARNING"));
}

#[test]
fn restore_falls_back_to_the_base_before_a_damaged_one() {
    let site = Site::new().unwrap();
    let source = site.start("source", "--archive @first").unwrap();
    let mut client = source.client().unwrap();
    let bases = || {
        let entries = fs::read_dir(site.path("first/base")).unwrap().map(|it| it.unwrap().path());
        std::collections::BTreeSet::from_iter(entries.filter(|path| path.is_dir()))
    };
    site.run(&source, "archive mark @first empty", true);
    let older = bases();
    fill(&mut client);
    client.run("ARCHIVE BASE").unwrap();
    let began = Instant::now();
    while site.ctl("archive describe @first", true).matches("new bytes").count() < 2 {
        assert!(began.elapsed().as_secs() < 60);
        std::thread::sleep(Duration::from_millis(50));
    }
    converse(&mut client, &format!("INCR orders => {}", ORDERS + 1));
    site.run(&source, "archive mark @first last", true);
    drop(source);

    let newest = bases().difference(&older).last().expect("there is a second base").clone();
    let parts = fs::read_dir(&newest).unwrap().map(|it| it.unwrap().path());
    let largest = parts.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    for (name, is_removed) in [("truncated", false), ("removed", true)] {
        match is_removed {
            false => fs::write(&largest, &fs::read(&largest).unwrap()[..5_000]).unwrap(),
            true => fs::remove_dir_all(&newest).unwrap(),
        }
        let target = site.start(name, "").unwrap();
        let output = site.run(&target, "restore @first --latest --all", true);
        assert!(output.contains("The base before it is used"), "{output}");
        let expected = format!("DBSIZE => {}; GET orders => {}", KEY_COUNT + 1, ORDERS + 1);
        converse(&mut target.client().unwrap(), &expected);
    }
}

#[test]
fn restored_cluster_requires_the_old_password_unless_it_has_its_own() {
    let site = Site::new().unwrap();
    let source = site.start("source", "--archive @first --requirepass old").unwrap();
    let client = &mut source.client().unwrap();
    converse(client, "AUTH old; CONFIG SET requirepass new => OK");
    fill(client);
    site.run(&source, "archive mark @first last --password new", true);
    let restore = "restore @first --latest --cluster --drill";
    let is_protected = |server: &Server, password: &str| {
        let client = &mut server.client().unwrap();
        client.await_reply("PING", "NOAUTH").unwrap();
        assert!(client.run("AUTH old").unwrap().flat().starts_with("WRONGPASS"));
        converse(client, &format!("AUTH {password} => OK; GET orders => {ORDERS}"));
        client.run("ACL LIST").unwrap().flat().matches('#').count()
    };

    let flags = site.expand("--archive @second --archive-every 200ms");
    let cluster = harness::Cluster::start_with(3, &Vec::from_iter(flags.split(' '))).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.ask("FLUSHALL").unwrap();
    let follower = cluster.servers[(leader + 1) % 3].as_ref().unwrap();
    site.run(follower, restore, true);
    assert_eq!(is_protected(follower, "new"), 1);
    cluster.servers.iter().flatten().for_each(|node| _ = is_protected(node, "new"));

    // The password travels on. A restore that stops halfway leaves the data protected.
    site.run(follower, "archive mark @second last --password new", true);
    let small = site.start("small", "--maxmemory 4mb").unwrap();
    let again = "restore @second --latest --cluster --drill --yes";
    assert!(site.run(&small, again, false).contains("OOM"));
    assert!(site.run(&small, again, false).contains("requires a password"));
    converse(&mut small.client().unwrap(), "AUTH new; CONFIG SET maxmemory 0 => OK");
    site.run(&small, &format!("{again} --password new"), true);
    assert_eq!(is_protected(&small, "new"), 1);

    let own = site.start("own", "--requirepass own").unwrap();
    assert!(
        site.run(&own, &format!("{restore} --password own"), true).contains("another password")
    );
    assert_eq!(is_protected(&own, "own"), 1);
}

#[test]
fn restore_that_cannot_seal_the_old_archive_needs_a_flag() {
    let _plain = encryption::exempt("the test edits an object");
    let site = Site::new().unwrap();
    let source = site.start("source", "--archive @first").unwrap();
    converse(&mut source.client().unwrap(), "SET orders 1 => OK");
    site.run(&source, "archive mark @first last", true);
    drop(source);
    // The archive has long been silent, and takes no new object.
    let store = Directory::open(&site.path("first"), false).unwrap();
    let number = Catalogue::newest_number(&store).unwrap().unwrap();
    let (name, mut head) = (log_name(number), Head::fetch(&store, number).unwrap());
    head.catalogue.last_cut.as_mut().unwrap().point.time_ms = 0;
    let body = object::body(&name, &store.require(&name).unwrap()).unwrap();
    fs::write(site.path("first").join(&name), object::seal(&name, &head, &body)).unwrap();
    fs::remove_dir_all(site.path("first/drafts")).unwrap();
    fs::write(site.path("first/drafts"), "").unwrap();

    let (target, restore) = (site.start("new", "").unwrap(), "restore @first --latest --cluster");
    let refusal = site.run(&target, restore, false);
    assert!(refusal.contains("cannot seal"), "{refusal}");
    converse(&mut target.client().unwrap(), "DBSIZE => 0");
    assert!(site.run(&target, &format!("{restore} --allow-unsealed"), true).contains("NONE"));
}
