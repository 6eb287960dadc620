//! Fuzzers: cases made from a seed, each checked against invariants. No case depends on the one
//! before, so a case's seed is all that is needed to repeat it.
//!
//! - [`resp`]: the request parser. [`recovery`]: the recovery of a core's log.
//! - [`acl`]: ACL rules. [`aof`]: append-only files. [`archive`]: objects of an archive.
//! - [`rdb`]: payloads of RESTORE, and RDB files. [`streams`]: stream commands.
//! - [`bloom`]: dumps of Bloom filters. [`json`]: JSON text, paths, edits and dumps.
//! - [`sketches`]: commands, dumps and edits of sketches, time series, arrays and vector sets.
//! - [`script`]: sources of scripts, payloads of libraries, and input of their codecs.
//! - [`tokens`]: JWTs, key sets, IAM tokens and the issuers' file.
//! - [`links`]: peer input. [`http`]: the metrics port. [`replies`]: of other servers.
//! - [`certificates`]: X.509 and PEM. [`identity`]: `node.toml`. [`encryption`]: keys and files.
//! - [`values`]: records of value files. [`proxy`]: PROXY headers.
//! - `damage`: mutations. [`memory`]: allocation limits.

pub mod acl;
pub mod aof;
pub mod archive;
pub mod bloom;
pub mod certificates;
mod damage;
pub mod encryption;
pub mod http;
pub mod identity;
pub mod json;
pub mod links;
pub mod memory;
pub mod proxy;
pub mod rdb;
pub mod recovery;
pub mod replies;
pub mod resp;
pub mod script;
pub mod search;
pub(crate) mod sketches;
pub mod streams;
pub mod tokens;
pub mod values;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Exceeded only by a hang, even in a debug build on a loaded machine.
const CASE_TIMEOUT: Duration = Duration::from_secs(60);

/// One fuzzer: its name on the command line, and a case, which panics if something is wrong.
#[derive(Clone, Copy)]
pub struct Fuzzer {
    pub name: &'static str,
    pub case: fn(seed: u64),
}

pub const FUZZERS: &[Fuzzer] = &[
    Fuzzer { name: "acl", case: acl::case },
    Fuzzer { name: "aof", case: aof::case },
    Fuzzer { name: "archive", case: archive::case },
    Fuzzer { name: "arrays", case: sketches::array_case },
    Fuzzer { name: "bloom", case: bloom::case },
    Fuzzer { name: "certificates", case: certificates::case },
    Fuzzer { name: "encryption", case: encryption::case },
    Fuzzer { name: "http", case: http::case },
    Fuzzer { name: "identity", case: identity::case },
    Fuzzer { name: "json-text", case: json::text_case },
    Fuzzer { name: "json-path", case: json::path_case },
    Fuzzer { name: "json-edit", case: json::edit_case },
    Fuzzer { name: "json-rdb", case: json::rdb_case },
    Fuzzer { name: "links", case: links::case },
    Fuzzer { name: "proxy", case: proxy::case },
    Fuzzer { name: "replies", case: replies::case },
    Fuzzer { name: "resp", case: resp::case },
    Fuzzer { name: "search", case: search::case },
    Fuzzer { name: "sketches", case: sketches::case },
    Fuzzer { name: "series", case: sketches::series_case },
    Fuzzer { name: "recovery", case: recovery::case },
    Fuzzer { name: "script", case: script::source_case },
    Fuzzer { name: "script-codecs", case: script::codec_case },
    Fuzzer { name: "functions", case: script::library_case },
    Fuzzer { name: "restore", case: rdb::restore_case },
    Fuzzer { name: "rdb-file", case: rdb::file_case },
    Fuzzer { name: "streams", case: streams::case },
    Fuzzer { name: "tokens", case: tokens::case },
    Fuzzer { name: "vector-sets", case: sketches::vector_set_case },
    Fuzzer { name: "values", case: values::case },
];

/// How much to run.
#[derive(Clone, Copy, Debug)]
pub enum Amount {
    Time(Duration),
    Cases(u64),
}

/// Runs cases from `first_seed` on, and returns their count. On a failure or hang, prints the
/// command that reproduces it and exits.
pub fn run(fuzzer: Fuzzer, first_seed: u64, amount: Amount) -> u64 {
    static SEED: AtomicU64 = AtomicU64::new(0);
    let report = move |failure: &str| {
        let seed = SEED.load(Ordering::SeqCst);
        eprintln!(
            "{failure}; repeat with: cargo run -p tests --bin fuzz -- {} --seed {seed} \
             --cases 1",
            fuzzer.name
        );
    };
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        hook(info);
        report("the case failed");
    }));
    let began = Instant::now();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut seed, mut since) = (first_seed, Instant::now());
            while !done.load(Ordering::SeqCst) {
                std::thread::sleep(Duration::from_millis(20));
                let current = SEED.load(Ordering::SeqCst);
                if current != seed {
                    seed = current;
                    since = Instant::now();
                } else if since.elapsed() > CASE_TIMEOUT {
                    report("the case does not end");
                    std::process::exit(1);
                }
            }
        });
        let mut cases = 0;
        loop {
            match amount {
                Amount::Time(time) if began.elapsed() >= time => break,
                Amount::Cases(count) if cases >= count => break,
                _ => {}
            }
            let seed = first_seed.wrapping_add(cases);
            SEED.store(seed, Ordering::SeqCst);
            if std::panic::catch_unwind(|| (fuzzer.case)(seed)).is_err() {
                std::process::exit(1);
            }
            cases += 1;
        }
        done.store(true, Ordering::SeqCst);
        cases
    })
}
