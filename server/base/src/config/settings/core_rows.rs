//! The settings of cores and their use of the machine.

use super::row::Change::Always;
use super::row::Set::Text;
use super::row::Setting;
use super::values::{number, put, switch, word, yes_no};
use crate::config::cpu_list::{format_cpu_list, parse_cpu_list};
use crate::limits::CORES_MAX;

pub static CORES: &[Setting] = &[
    Setting::new(
        "cores",
        "COUNT",
        "Number of server threads",
        |c| c.cores.to_string(),
        Text(|c, v| put(&mut c.cores, number(v, 1, CORES_MAX as i64))),
    )
    .default_is("one per CPU; fewer on large hosts and in limited containers"),
    Setting::new(
        "cpus",
        "LIST",
        "CPUs to pin the cores to, such as `2-15,18-31`; background work uses the others",
        |c| format_cpu_list(&c.cpus),
        Text(|c, v| put(&mut c.cpus, parse_cpu_list(v))),
    )
    .default_is("chosen by the server"),
    Setting::new(
        "shards",
        "COUNT",
        "Number of shards, ideally one per core; raising it splits a standalone server's shards",
        |c| c.shards.map_or(String::new(), |shards| shards.to_string()),
        Text(|c, v| put(&mut c.shards, number(v, 1, crate::limits::SHARDS_MAX).map(Some))),
    )
    .default_is("as many as cores"),
    Setting::new(
        "client-move-threshold",
        "COUNT",
        "Commands for one other core after which a connection moves to that core; 0: never",
        |c| c.client_move_threshold.to_string(),
        Text(|c, v| put(&mut c.client_move_threshold, number(v, 0, u32::MAX.into()))),
    )
    .changes_everywhere(),
    Setting::new(
        "io",
        "uring|epoll",
        "I/O backend for sockets and files",
        |c| c.io.unwrap_or_default().flag().into(),
        Text(|c, v| put(&mut c.io, word(v).map(Some))),
    )
    .default_is("uring, or epoll where io_uring is forbidden")
    .env("QUORING_IO"),
    Setting::new(
        "polling",
        "yes|no",
        "Poll briefly for an event that is expected soon; lowers latency and costs CPU",
        |c| yes_no(c.polls),
        Text(|c, v| put(&mut c.polls, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "poll-us",
        "MICROSECONDS",
        "Time that a core always polls before it sleeps, whatever `polling` says",
        |c| c.poll_us.to_string(),
        Text(|c, v| put(&mut c.poll_us, number(v, 0, u32::MAX.into()))),
    ),
    Setting::new(
        "disable-thp",
        "yes|no",
        "Disable transparent huge pages, whose page faults stall a core",
        |c| yes_no(c.disable_thp),
        Text(|c, v| put(&mut c.disable_thp, switch(v))),
    ),
];
