//! The results, as a table and as JSON. In a cluster they are those of the clients' node.

use quoring_bench::Histogram;
use quoring_bench::workload::Workload;
use serde::Serialize;

use crate::clients::Clients;
use crate::driver::Counters;
use crate::options::{Mode, Options};

/// An open loop below this share of its rate is overloaded.
const ACHIEVED_SHARE: f64 = 0.95;

/// A run of fewer p99 latencies may not have reached a steady state.
const RUN_LATENCIES_MIN: f64 = 3.0;

/// Processor times and counts are per request.
#[derive(Default, Serialize)]
pub(crate) struct Row {
    pub load: String,
    pub cores: usize,
    pub offered_per_second: Option<f64>,
    pub per_second: f64,
    /// Throughput over that of one core.
    pub ratio: Option<f64>,
    pub cpu_us: f64,
    pub user_us: f64,
    pub kernel_us: f64,
    pub busy_mean: f64,
    pub busy_max: f64,
    /// The mean share of time in polls, which the figures above omit.
    pub polling_mean: f64,
    pub mesh_messages: f64,
    pub turns: f64,
    pub wake_ups: f64,
    pub mesh_wake_ups: f64,
    pub sends: f64,
    pub log_writes: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// The name and p99 of each operation.
    pub operations_p99_us: Vec<(String, f64)>,
    /// In an open loop: the first operation's p99 over that in the first load.
    pub p99_ratio: Option<f64>,
    pub virtual_ms: f64,
    /// The round trip of the command that forced a cut.
    pub cut_us: Option<f64>,
}

impl Row {
    pub(crate) fn new(
        workload: &Workload,
        clients: &Clients<'_>,
        cores: &[Counters],
        elapsed_ns: u64,
    ) -> Row {
        let (requests, elapsed_ns) = (clients.answered as f64, elapsed_ns as f64);
        let mean = |of: fn(&Counters) -> u64| cores.iter().map(of).sum::<u64>() as f64 / requests;
        let busy = cores.iter().map(|it| (it.user_ns + it.kernel_ns) as f64 / elapsed_ns);
        let quantile_us = |of: &Histogram, share| of.quantile(share) as f64 / 1e3;
        let mut all = Histogram::new(2);
        clients.latencies.iter().for_each(|latencies| all.add(latencies));
        let mix = workload.operations[..workload.loader()].iter().zip(&clients.latencies);
        Row {
            load: workload.name.clone(),
            cores: cores.len(),
            per_second: requests * 1e9 / elapsed_ns,
            cpu_us: mean(|it| it.user_ns + it.kernel_ns) / 1e3,
            user_us: mean(|it| it.user_ns) / 1e3,
            kernel_us: mean(|it| it.kernel_ns) / 1e3,
            busy_mean: busy.clone().sum::<f64>() / cores.len() as f64,
            busy_max: busy.fold(0.0, f64::max),
            polling_mean: mean(|it| it.poll_ns) * requests / elapsed_ns / cores.len() as f64,
            mesh_messages: mean(|it| it.messages),
            turns: mean(|it| it.turns),
            wake_ups: mean(|it| it.wake_ups),
            mesh_wake_ups: mean(|it| it.mesh_wake_ups),
            sends: mean(|it| it.sends),
            p50_us: quantile_us(&all, 0.5),
            p99_us: quantile_us(&all, 0.99),
            operations_p99_us: mix
                .map(|(it, of)| (it.name.clone(), quantile_us(of, 0.99)))
                .collect(),
            virtual_ms: elapsed_ns / 1e6,
            ..Row::default()
        }
    }

    /// Sets the ratios to earlier rows.
    pub(crate) fn compare(&mut self, earlier: &[Row]) {
        let single_core =
            earlier.iter().chain([&*self]).find(|it| it.cores == 1 && it.load == self.load);
        self.ratio = single_core.map(|single_core| self.per_second / single_core.per_second);
        let first =
            earlier.iter().find(|it| it.cores == self.cores && it.offered_per_second.is_some());
        self.p99_ratio = first.map(|it| self.operations_p99_us[0].1 / it.operations_p99_us[0].1);
    }

    pub(crate) fn print(&self) {
        let Row { load, cores, per_second, cpu_us, user_us, kernel_us, virtual_ms, .. } = self;
        let Row { mesh_messages, turns, wake_ups, log_writes, p50_us, p99_us, .. } = self;
        let ratio = self.ratio.map_or("-".into(), |ratio| format!("{ratio:.2}"));
        let (mean, max) = (self.busy_mean * 100.0, self.busy_max * 100.0);
        let polling = self.polling_mean * 100.0;
        println!(
            "{load:13} {cores:5} {per_second:10.0} {ratio:>6} {cpu_us:7.2} {user_us:6.2} \
             {kernel_us:6.2} {mean:3.0}% {max:3.0}% {mesh_messages:6.3} {turns:6.3} \
             {wake_ups:6.3} {log_writes:6.3} {p50_us:7.0} {p99_us:7.0} {virtual_ms:6.0} \
             {polling:3.0}%"
        );
        if virtual_ms * 1e3 < p99_us * RUN_LATENCIES_MIN {
            println!("  short run for this latency: raise --round-trips");
        }
        if let Some(ratio) = self.p99_ratio {
            let (name, p99_us) = &self.operations_p99_us[0];
            println!("  p99 of {name}: {p99_us:.0} us, {ratio:.2} times that in the first load");
        }
        if let Some(offered) =
            self.offered_per_second.filter(|it| *per_second < it * ACHIEVED_SHARE)
        {
            println!("  overloaded at {offered:.0} requests/s: latencies grow with --duration");
        }
    }
}

pub(crate) fn print_header(options: &Options) {
    println!("Model: {}", conditions(options).join("\n"));
    println!(
        "load          cores requests/s  ratio  CPU us   user kernel busy  max   mesh  turns  \
         wakes writes  p50 us  p99 us run ms poll"
    );
}

pub(crate) fn json(options: &Options, rows: &[Row]) -> String {
    let all = serde_json::json!({
        "source": "Model",
        "conditions": conditions(options),
        "mode": options.mode,
        "hardware": options.hardware,
        "polling": !options.no_polling,
        "costs": options.costs,
        "cells": rows,
    });
    format!("{all:#}\n")
}

fn conditions(options: &Options) -> Vec<String> {
    let Options { hardware, pipeline, .. } = options;
    let mode = match options.mode {
        Mode::None => "no persistence",
        Mode::Durable => "durable",
        Mode::Cluster => "leader of three nodes",
        Mode::Follower => "follower of three nodes",
    };
    let clients = match options.total_clients {
        _ if options.shared => "one shared connection".into(),
        Some(total) => format!("{total} clients"),
        None => format!("{} clients per core", options.clients),
    };
    let delay_us = hardware.network_us;
    let mut lines =
        vec![format!("{mode}, {clients}, pipeline {pipeline}, network {delay_us} us one way")];
    lines.extend(options.shards.map(|shards| format!("{shards} shards")));
    if options.mode != Mode::None {
        lines.push(format!(
            "one disk per node: {} us, {} writes/s, {} MB/s; no checkpoints",
            hardware.disk_latency_us, hardware.disk_writes_per_second, hardware.disk_mb_per_second
        ));
    }
    if options.has_archive() {
        lines.push("an archive cut each second, and one forced into each shorter run".into());
    }
    lines
}
