use engine::settings::Policy;

use super::*;
use crate::config::DebugAccess;
use crate::limits::LOG_WRITES_IN_FLIGHT_MAX;

fn from_flags(flags: &[&str]) -> Result<Config, String> {
    let words = ["quoring"].iter().chain(flags);
    let matches = command().try_get_matches_from(words).map_err(|e| e.to_string())?;
    Flags::from_matches(&matches).into_config(2).map_err(|e| e.0)
}

#[test]
fn every_setting_is_a_flag_and_a_wrong_one_names_the_nearest() {
    command().debug_assert();
    let config =
        from_flags(&["--slowlog-max-len", "7", "--enable-debug-command", "local"]).unwrap();
    assert_eq!(config.slowlog_entries_max, 7);
    assert_eq!(config.enable_debug, DebugAccess::Local);
    assert!(from_flags(&["--slowlog-maxlen", "7"]).unwrap_err().contains("--slowlog-max-len"));
    let error = from_flags(&["--maxmemory-policy", "lru"]).unwrap_err();
    assert!(error.starts_with("maxmemory-policy 'lru': "), "{error}");
    let flags = ["--maxmemory", "4gb", "--maxmemory-policy", "allkeys-lru"];
    let config = from_flags(&flags).unwrap();
    assert_eq!(config.maxmemory_bytes, 4 << 30);
    assert_eq!(config.eviction.policy, Policy::AllkeysLru);
}

/// Users must be able to override a container image's flags.
#[test]
fn the_last_of_several_flags_counts() {
    let config =
        from_flags(&["--port", "1", "--bind", "::1", "--port", "2", "--bind", "127.0.0.1"]);
    let config = config.unwrap();
    assert_eq!((config.port, config.bind), (2, vec!["127.0.0.1".parse().unwrap()]));
}

#[test]
fn values_below_zero_are_no_flags() {
    let config =
        from_flags(&["--slowlog-log-slower-than", "-1", "--list-max-listpack-size", "-2"]).unwrap();
    assert_eq!(config.slowlog_slower_than_us, -1);
    assert_eq!(config.encoding.list_max_listpack_size, -2);
    let error = from_flags(&["--slowlog-log-slower-than", "-2"]).unwrap_err();
    assert!(error.contains("must be between -1 and"), "{error}");
    assert!(from_flags(&["--slowlog-max-len", "--maxmemory", "1gb"]).is_err());
}

#[test]
fn log_writes_in_flight_are_one_to_some() {
    let count = |count: usize| from_flags(&["--log-writes-in-flight", &count.to_string()]);
    let taken = count(LOG_WRITES_IN_FLIGHT_MAX).unwrap();
    assert_eq!(taken.log_writes_in_flight, LOG_WRITES_IN_FLIGHT_MAX);
    for wrong in [0, LOG_WRITES_IN_FLIGHT_MAX + 1] {
        let error = count(wrong).unwrap_err();
        let why = "argument must be between 1 and 16 inclusive";
        assert_eq!(error, format!("log-writes-in-flight '{wrong}': {why}"));
    }
}

#[test]
fn an_election_timeout_has_bounds_and_a_tick_is_a_fifteenth() {
    let timeout = |ms: &str| from_flags(&["--election-timeout-ms", ms]);
    assert_eq!(from_flags(&[]).unwrap().group_tick_ns(), 20_000_000);
    for (ms, tick_ns) in [("60", 4_000_000), ("100", 6_666_666), ("10000", 666_666_666)] {
        let config = timeout(ms).unwrap();
        assert_eq!(config.group_tick_ns(), tick_ns);
        assert_eq!(config.election_timeout_ns(), 15 * tick_ns);
    }
    for wrong in ["0", "59", "10001"] {
        let error = timeout(wrong).unwrap_err();
        let why = "argument must be between 60 and 10000 inclusive";
        assert_eq!(error, format!("election-timeout-ms '{wrong}': {why}"));
    }
    let refused = from_flags(&[]).unwrap().set("election-timeout-ms", "100");
    assert_eq!(refused, Err("can't set immutable config".into()));
}

#[test]
fn more_processors_than_cores_can_be_are_no_error() {
    assert_eq!(Flags::default().into_config(384).unwrap().cores, CORES_MAX);
    assert_eq!(Flags::default().into_config(2).unwrap().cores, 2);
    assert!(from_flags(&["--cores", "384"]).is_err());
}

#[test]
fn a_node_of_a_cluster_waits_for_stable_storage() {
    let nodes = ["--cluster-token", "a secret", "--nodes", "1=127.0.0.1:7,2=127.0.0.1:8"];
    let with = |more: &[&str]| from_flags(&[&nodes[..], &["--node", "2"], more].concat());
    let config = with(&["--cores", "1"]).unwrap();
    assert!(config.is_member() && config.peer_port == 8);
    for durability in ["interval", "none"] {
        let error = with(&["--cores", "1", "--durability", durability]).unwrap_err();
        assert!(error.contains("--durability sync"), "{error}");
    }
    let config = with(&["--cores", "1", "--appendfsync", "everysec"]).unwrap();
    assert_eq!(config.durability, Durability::Sync);
    assert!(from_flags(&nodes).unwrap_err().contains("must be set together"));
}

/// Any value accepted by CONFIG SET survives a rewrite and restart.
#[test]
fn what_is_written_back_reads_as_it_was() {
    let passwords: [&[u8]; 8] = [
        b"12345678",
        b"-1",
        b"true",
        b"yes",
        b"a \"b\" 'c' # \\ \t\r\n \x01",
        b"'''",
        b"\xff\x00\xfe",
        "\u{7}\u{85}\u{feff}pass\u{2028}".as_bytes(),
    ];
    for password in passwords {
        let mut config = Config::default();
        config.set_bytes("requirepass", password).unwrap();
        for (name, value) in [
            ("client-output-buffer-limit", "normal 1mb 2mb 3"),
            ("timeout", "7"),
            ("list-max-listpack-size", "-1"),
            ("maxmemory", "1gb"),
            ("maxmemory-policy", "allkeys-lfu"),
            ("latency-tracking", "yes"),
            ("durability", "interval"),
        ] {
            config.set(name, value).unwrap();
        }
        for before in ["", "requirepass = \"old\"\ntimeout = 3\nmaxmemory = \"5mb\"\n"] {
            let text = rewrite::rewrite(before, &config).unwrap();
            let mut read = Config::default();
            settings::take_all(&mut read, parse_toml(&text).expect(&text)).unwrap();
            assert_eq!(read.requirepass.as_deref(), Some(password));
            assert!(settings::all(&read).eq(settings::all(&config)), "{text}");
        }
    }
    // Written by CONFIG REWRITE of older versions, which could not read it.
    let named = parse_toml("requirepass = 12345678").unwrap();
    assert_eq!(named, [("requirepass".into(), b"12345678".into())]);
    let error = parse_toml("requirepass = true").unwrap_err();
    assert!(error.contains("a quoted string"), "{error}");
}

#[test]
fn clients_of_other_machines_need_a_password_or_an_operator_s_word() {
    let closed_to = |config: &Config| {
        ["127.0.0.1", "::1", "::ffff:127.0.0.2", "10.0.0.1", "::ffff:10.0.0.1", "fe80::1"]
            .map(|client| config.is_closed_to(&config.users(), client.parse().unwrap()))
    };
    let mut config = from_flags(&["--bind", "0.0.0.0", "--requirepass", "secret"]).unwrap();
    assert_eq!(closed_to(&config), [false; 6]);
    config.set("requirepass", "").unwrap();
    assert_eq!(closed_to(&config), [false, false, false, true, true, true]);
    let open = from_flags(&["--bind", "0.0.0.0", "--protected-mode", "no"]).unwrap();
    assert_eq!(closed_to(&open), [false; 6]);
}

#[test]
fn a_file_takes_the_same_names() {
    let text = "port = 7\nhz = 10\nlatency-tracking = true\nbind = [\"::1\", \"127.0.0.1\"]\n\
                client-query-buffer-limit = \"2mb\"\n";
    let mut config = Config::default();
    settings::take_all(&mut config, parse_toml(text).unwrap()).unwrap();
    assert_eq!(config.bind.len(), 2);
    assert_eq!((config.port, config.latency_tracking), (7, true));
    assert_eq!(config.query_buffer_bytes_max, 2 << 20);
    let error = parse_toml("slowlog-log-slower = 1").unwrap_err();
    assert_eq!(
        error,
        "unknown setting 'slowlog-log-slower'; did you mean 'slowlog-log-slower-than'?"
    );
    assert!(parse_toml("config = \"x\"").is_err());
    assert!(parse_toml("save = [1]").is_err());
}

#[test]
fn a_cluster_is_named_in_the_file_or_by_flags_or_in_both() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("quoring.toml");
    let read = |text: &str, flags: &[&str]| {
        std::fs::write(&path, text).unwrap();
        from_flags(&[&["--config", path.to_str().unwrap()], flags].concat()).unwrap()
    };
    let token = "cluster-token = \"a secret\"\n";
    let joins = format!("{token}join = \"a:7,b:8\"\nadvertise = \"c\"\n");
    let join = read(&joins, &["--port", "1"]).join.unwrap();
    assert_eq!((join.named, join.advertise), (vec!["a:7".into(), "b:8".into()], Some("c".into())));
    assert_eq!(read(token, &["--join", "a:9"]).join.unwrap().named, ["a:9"]);
    let nodes = ["--nodes", "1=127.0.0.1:7,2=127.0.0.1:8", "--node", "2", "--cores", "1"];
    let config = read(token, &nodes);
    assert!(config.is_member() && config.peer_port == 8);
    assert!(read(token, &[]).given_token.is_some());
}

#[test]
fn a_list_of_cpus_gives_the_default_number_of_cores() {
    assert_eq!(from_flags(&["--cpus", "2-6,9"]).unwrap().cores, 6);
    assert_eq!(from_flags(&["--cpus", "2-6,9", "--cores", "3"]).unwrap().cores, 3);
    assert_eq!(parse_toml("cpus = [1, '4-5']").unwrap(), [("cpus".into(), b"1 4-5".to_vec())]);
}

#[test]
fn a_node_that_joins_with_port_0_keeps_the_announced_port() {
    let token = ["--cluster-token", "a secret"];
    let with = |more: &[&str]| from_flags(&[&token[..], more].concat()).unwrap();
    let member = with(&["--nodes", "1=127.0.0.1:7,2=127.0.0.1:8", "--node", "2"]);
    let mut joiner = with(&["--join", "127.0.0.1:7", "--peer-port", "0"]);
    joiner.take_part(member.cluster).unwrap();
    assert_eq!(joiner.peer_port, 8);
}
