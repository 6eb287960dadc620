use super::node::NodeSettings;
use super::*;

/// Nodes are numbered from 1, and the first one leads.
struct Nodes {
    shared: ClusterSettings,
    electorate: Electorate,
}

fn config_of(file: &str) -> Config {
    let pairs = file.split_whitespace().filter_map(|pair| pair.split_once('='));
    let mut config = Config::default();
    settings::take_all(&mut config, pairs.map(|(a, b)| (a.into(), b.into())).collect()).unwrap();
    config
}

impl Nodes {
    fn found(files: &[&str], is_upgraded: bool) -> Nodes {
        let electorate = Electorate { voters: (1..=files.len() as u64).collect(), is_upgraded };
        let mut nodes = Nodes { shared: ClusterSettings::decode(None, 7), electorate };
        (1..).zip(files).for_each(|(node, file)| nodes.start(node, file));
        nodes
    }

    fn start(&mut self, node: u64, file: &str) {
        let config = config_of(file);
        self.submit(node, NodeSettings::new(&config).report(&config, false), &Order::new());
    }

    fn order(&mut self, (node, id): (u64, u64), name: &str, value: Option<&str>) {
        let report = Report { order: id, ..self.shared.nodes[&node].clone() };
        self.submit(node, report, &[(name.into(), value.map(Into::into))].into());
    }

    fn submit(&mut self, node: u64, report: Report, order: &Order) {
        self.shared.submit((node, report), order, &self.electorate, 0);
        self.shared.retain_nodes(|node| self.electorate.voters.contains(&node));
        self.shared.reconcile(&self.electorate);
        self.shared = ClusterSettings::decode(Some(&self.shared.encode()), 7);
    }

    /// The value of `timeout`, and the nodes with drift.
    fn timeout(&self) -> (&str, Vec<u64>) {
        let drifting = self.shared.nodes.iter().filter(|it| !self.shared.drift(it.1).is_empty());
        (self.shared.value("timeout").unwrap(), drifting.map(|it| *it.0).collect())
    }
}

#[test]
fn first_value_is_the_majority_s_unless_another_keeps_data() {
    for (files, is_upgraded, name, value) in [
        (["timeout=1", "timeout=2", "timeout=2"], false, "timeout", "2"),
        (["timeout=2", "timeout=3", "timeout=1"], false, "timeout", "2"),
        (["", "", "archive=a"], false, "archive", "a"),
        (["", "", "archive=a archive-region=r"], false, "archive-region", "r"),
        (["archive-window=5s", "archive-window=5s", ""], true, "archive-window", "35d"),
        (["maxmemory=1", "maxmemory=1", ""], false, "maxmemory", "1"),
        (["maxmemory=1", "maxmemory=1", ""], true, "maxmemory", "0"),
        (["timeout=1 local-settings=timeout", "timeout=2", "timeout=1"], false, "timeout", "2"),
    ] {
        assert_eq!(Nodes::found(&files, is_upgraded).shared.value(name), Some(value), "{files:?}");
    }
}

#[test]
fn file_value_is_adopted_once_all_voters_name_it() {
    let mut nodes = Nodes::found(&["timeout=1"; 3], false);
    for (node, value, drifting) in [(1, "1", vec![1]), (2, "1", vec![1, 2]), (3, "0", vec![])] {
        nodes.start(node, "");
        assert_eq!(nodes.timeout(), (value, drifting));
    }
}

#[test]
fn order_outlives_restarts_and_replacements_until_files_change_or_a_reset() {
    let mut nodes = Nodes::found(&["timeout=1"; 3], false);
    nodes.order((1, 10), "timeout", Some("8"));
    nodes.order((2, 11), "timeout", Some("9"));
    nodes.order((1, 10), "timeout", Some("8"));
    nodes.electorate.voters = vec![1, 2, 4];
    for node in [4, 1, 2] {
        nodes.start(node, "timeout=1");
    }
    assert_eq!(nodes.timeout(), ("9", vec![]));
    nodes.order((1, 12), "timeout", None);
    assert_eq!(nodes.timeout(), ("1", vec![]));
    nodes.order((1, 13), "timeout", Some("9"));
    for node in [4, 1, 2] {
        nodes.start(node, "timeout=2");
    }
    assert_eq!(nodes.timeout(), ("2", vec![]));
}

#[test]
fn value_that_lost_is_adopted_once_the_other_files_change_to_it() {
    let mut nodes = Nodes::found(&["timeout=5", "", ""], false);
    for node in [2, 3] {
        nodes.start(node, "timeout=5");
    }
    assert_eq!(nodes.timeout(), ("5", vec![]));
}

#[test]
fn sole_survivor_with_drift_changes_nothing() {
    let mut nodes = Nodes::found(&[""; 3], false);
    nodes.start(3, "timeout=5");
    nodes.electorate.voters = vec![3];
    nodes.start(3, "timeout=5");
    assert_eq!(nodes.timeout(), ("0", vec![3]));
}

#[test]
fn membership_changes_keep_the_founder_s_settings() {
    let founder =
        "archive=a archive-region=r archive-window=90d maxmemory=5 requirepass=p timeout=7";
    // Each step lists the voters. Node 1 has the flags, and stays a learner while it is negative.
    let histories: [&[&[i64]]; 4] = [
        &[&[1, 2, 3], &[2, 3], &[2, 3, 4]],
        &[&[1, 2, 3], &[1, 2, 3, 4], &[2, 3, 4]],
        &[&[1, 2, 3], &[-1, 2, 3], &[2, 3], &[3], &[3, 4, 5]],
        &[&[1, 2], &[2, 3], &[3, 4]],
    ];
    let check = |history: &[&[i64]]| {
        let mut nodes = Nodes::found(&[founder], false);
        let before = nodes.shared.clone();
        for members in history {
            nodes.electorate.voters =
                members.iter().filter_map(|it| u64::try_from(*it).ok()).collect();
            for node in nodes.electorate.voters.clone() {
                let report = NodeSettings::new(&config_of(if node == 1 { founder } else { "" }));
                let report = report.report(&Config::default(), false);
                nodes.shared.submit((node, report), &Order::new(), &nodes.electorate, 0);
                nodes
                    .shared
                    .retain_nodes(|node| members.iter().any(|it| it.unsigned_abs() == node));
                nodes.shared.reconcile(&nodes.electorate);
            }
        }
        nodes.shared.changes_since(&before).count()
    };
    assert_eq!(histories.map(check), [0; 4]);
    faults::plant(Some(Fault::MembershipResetsSettings));
    let changes = histories.map(check);
    faults::plant(None);
    // In the last history, the rule for a sole survivor protects the settings as well.
    assert!(changes[..3].iter().all(|count| *count >= 5), "{changes:?}");
}

#[test]
fn kept_value_yields_to_a_reset_or_to_a_new_value_in_all_files() {
    let mut nodes = Nodes::found(&["timeout=7"], false);
    nodes.electorate.voters = vec![2, 3];
    for node in [2, 3] {
        nodes.start(node, "");
    }
    assert_eq!(nodes.timeout(), ("7", vec![2, 3]));
    for node in [2, 3] {
        nodes.start(node, "timeout=8");
    }
    assert_eq!(nodes.timeout(), ("8", vec![]));
    nodes.electorate.voters = vec![4, 5];
    for node in [4, 5] {
        nodes.start(node, "");
    }
    nodes.order((4, 10), "timeout", None);
    assert_eq!(nodes.timeout(), ("0", vec![]));
}

#[test]
fn record_of_other_data_is_ignored() {
    let record = Nodes::found(&["archive=a"], false).shared.encode();
    assert_eq!(ClusterSettings::decode(Some(&record), 8).value(ARCHIVE), None);
}

#[test]
fn small_machine_without_a_key_limits_its_memory_and_reports_both() {
    let mut config = Config::default();
    config.overrides.maxmemory_cap_bytes = Some(60);
    let mut node = NodeSettings::new(&config);
    node.cluster = Nodes::found(&["maxmemory=100 encryption-key=file:k"], false).shared;
    node.apply(&mut config);
    assert_eq!(config.maxmemory_bytes, 60);
    assert_eq!(node.report(&config, false).unmet, [ENCRYPTION_REQUIRED, MAXMEMORY]);
}

#[test]
fn every_cluster_setting_reads_its_own_value() {
    for row in settings::cluster_rows() {
        let mut config = Config::default();
        row.apply(&mut config, default_of(row.name).as_ref()).unwrap();
        assert_eq!(row.shared_value(&config), default_of(row.name), "{}", row.name);
    }
}

#[test]
fn final_slash_names_the_same_archive() {
    let mut nodes = Nodes::found(&["archive=/old"; 3], false);
    for new in ["/new", "s3://bucket/new"] {
        (1..)
            .zip(["", "/", "//"])
            .for_each(|(node, end)| nodes.start(node, &format!("archive={new}{end}")));
        assert_eq!(nodes.shared.value(ARCHIVE), Some(new));
    }
}

/// The mode that a node without the flag has.
fn tiering_at_plain_node(nodes: &Nodes) -> Mode {
    let (mut config, mut node) = (Config::default(), NodeSettings::default());
    node.cluster = nodes.shared.clone();
    node.apply(&mut config);
    config.tiering.mode
}

#[test]
fn tiering_begins_with_one_file_and_ends_with_the_last_unless_data_needs_it() {
    let (plain, tiered) = ("maxmemory=100", "maxmemory=100 tiering=yes");
    let mut nodes = Nodes::found(&[plain; 3], false);
    for (node, file, mode) in [
        (2, tiered, Mode::Yes),
        (3, tiered, Mode::Yes),
        (2, plain, Mode::Yes),
        (3, plain, Mode::No),
    ] {
        nodes.start(node, file);
        assert_eq!(tiering_at_plain_node(&nodes), mode, "{node}: {file}");
    }
    let mut report = nodes.shared.nodes[&1].clone();
    report.note_memory(&config_of(tiered), 101);
    nodes.submit(1, report, &Order::new());
    nodes.order((2, 1), TIERING, Some("no"));
    assert_eq!(tiering_at_plain_node(&nodes), Mode::Yes);
    nodes.order((2, 2), MAXMEMORY, Some("200"));
    assert_eq!(tiering_at_plain_node(&nodes), Mode::No);
}

#[test]
fn tiering_follows_a_node_of_version_0_4() {
    let mut nodes = Nodes::found(&[""; 3], false);
    for (report, mode) in [(r#"{"has_tiering":true}"#, Mode::Yes), ("{}", Mode::No)] {
        nodes.submit(2, serde_json::from_str(report).unwrap(), &Order::new());
        assert_eq!(tiering_at_plain_node(&nodes), mode);
    }
}

#[test]
fn password_changes_by_edits_at_members_and_never_by_joining() {
    let hash = |password: &str| crate::acl::password::Hash::of(password.as_bytes()).to_string();
    let mut nodes = Nodes::found(&["requirepass=new"; 3], false);
    // Each node in turn is replaced by one with an outdated file, and that one restarts.
    for node in 4..7 {
        assert!(nodes.shared.is_foreign_password(node, &hash("old")));
        nodes.electorate.voters = Vec::from_iter(node - 2..=node);
        (0..2).for_each(|_| nodes.start(node, "requirepass=old"));
        assert!(nodes.shared.is_foreign_password(node, &hash("old")));
        assert_eq!(nodes.shared.value(PASSWORD), Some(&*hash("new")));
    }
    assert!(!nodes.shared.is_foreign_password(4, &hash("edited")));
    (4..7).for_each(|node| nodes.start(node, "requirepass=edited"));
    assert_eq!(nodes.shared.value(PASSWORD), Some(&*hash("edited")));
}

#[test]
fn detached_node_keeps_the_password_and_has_only_the_archive_of_its_own_file() {
    let record = Nodes::found(&["archive=a requirepass=p"; 3], false).shared.encode();
    let mut shard = engine::keyspace::Shard::new(0, engine::hash::Hasher64::new([1; 4]));
    let edits = vec![(RECORD.into(), Some(record.into()))];
    shard.edit_system(&Default::default(), engine::system::Section::Settings, edits).unwrap();
    for (file, archive) in [("", ""), ("archive=a", "a"), ("archive=b", "b")] {
        let mut config = config_of(file);
        let mut node = NodeSettings::new(&config);
        node.load(&mut config, shard.system.records(), 7, 2);
        assert_eq!(node.cluster.value(ARCHIVE), Some(archive));
        assert_ne!(node.cluster.value(PASSWORD), Some(""));
    }
}
