//! LATENCY: events that took at least `latency-monitor-threshold` milliseconds, by type. Each core
//! records its own, and a reply merges them.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;

use engine::args::Args;
use engine::reply::Reply;

use super::graph::draw;
use crate::context::Context;
use crate::fan_outs::{FanOuts, LatencyView, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse};
use crate::metrics::events::{Event, Sample};
use crate::metrics::histogram::{BUCKETS, Histogram, bucket_end_ns};

pub(crate) fn latency_command(fan_outs: &mut FanOuts, subcommand: &str, args: Args<'_>) {
    let names = || -> Vec<String> {
        args.iter_from(2).map(|name| String::from_utf8_lossy(name).to_lowercase()).collect()
    };
    let name = || names().into_iter().next().unwrap_or_default();
    let view = match subcommand {
        "histogram" => {
            let reply_kind = ReplyKind::Histograms { names: names() };
            return fan_outs.ask(CoreRequest::Histograms, reply_kind);
        }
        "reset" => {
            let request = CoreRequest::ResetEvents(names());
            return fan_outs.ask(request, ReplyKind::Latency(LatencyView::ResetCount));
        }
        "latest" => LatencyView::Latest,
        "history" => LatencyView::History(name()),
        "graph" => LatencyView::Graph(name()),
        _ => LatencyView::Doctor,
    };
    fan_outs.ask(CoreRequest::Events, ReplyKind::Latency(view));
}

pub(crate) fn write_latency_events(
    context: &Context,
    reply: &mut Reply<'_>,
    responses: &[CoreResponse],
    view: &LatencyView,
) {
    let events = merge_events(responses);
    match view {
        LatencyView::ResetCount => reply.count(events.len()),
        LatencyView::Latest => {
            reply.array(events.len());
            for (name, event) in &events {
                let last = event.samples.back();
                reply.array(4);
                reply.bulk(name.as_bytes());
                reply.integer(last.map_or(0, |sample| sample.unix_s));
                reply.integer(last.map_or(0, |sample| sample.ms as i64));
                reply.integer(event.ms_max as i64);
            }
        }
        LatencyView::History(name) => {
            let samples = events.get(name.as_str()).map(|event| &event.samples);
            reply.array(samples.map_or(0, VecDeque::len));
            for sample in samples.into_iter().flatten() {
                reply.array(2);
                reply.integer(sample.unix_s);
                reply.integer(sample.ms as i64);
            }
        }
        LatencyView::Graph(name) => match events.get(name.as_str()) {
            Some(event) => reply.verbatim(&draw(name, event, context.now.unix_us / 1_000_000)),
            None => {
                reply.error(format!("ERR No samples available for event '{name}'"));
            }
        },
        LatencyView::Doctor => reply.verbatim(&latency_report(context, &events)),
    }
}

fn latency_report(context: &Context, events: &BTreeMap<&str, Event>) -> String {
    if !context.measures.records_events() {
        return "Nothing is recorded: latency-monitor-threshold is 0. To record whatever takes \
                10 ms or longer, say: CONFIG SET latency-monitor-threshold 10\n"
            .into();
    }
    if events.is_empty() {
        let threshold = context.config.latency_threshold_ms;
        return format!("Nothing took {threshold} ms or longer since recording began.\n");
    }
    let mut text = String::from("Latency events:\n");
    for (name, event) in events {
        let (count, sum) =
            event.samples.iter().fold((0, 0), |(n, sum), sample| (n + 1, sum + sample.ms));
        let seconds = if count == 1 { "1 second" } else { &format!("{count} seconds") };
        let line = format!(
            "- {name}: in {seconds}, {} ms on average, {} ms at most: {}\n",
            sum / count.max(1),
            event.ms_max,
            advice(name)
        );
        text += &line;
    }
    text
}

fn advice(name: &str) -> &'static str {
    match name {
        "command" | "fast-command" => {
            "SLOWLOG GET shows which commands; large values and whole-keyspace commands are usual"
        }
        "core-change" => "clients waited while shards passed to other cores; `cores` prevents that",
        "expire-cycle" => "many keys expire at the same moment; spread their times",
        "stage-queue" => "commands wait for a busy core, or for a log that is behind",
        "stage-run" => "writes share their turn with long commands; SLOWLOG STAGES names them",
        "stage-log" => "the disk is slow to sync; SLOWLOG STAGES shows the writes that waited",
        "stage-quorum" => {
            "followers, their disks or the network are slow, or the log of another core is"
        }
        "stage-send" => "the turn that releases replies is long; SLOWLOG GET shows long commands",
        _ => "see the server's log",
    }
}

/// Merges the events of all cores.
fn merge_events(responses: &[CoreResponse]) -> BTreeMap<&'static str, Event> {
    let mut by_name: BTreeMap<&'static str, (Vec<Sample>, u64)> = BTreeMap::new();
    for response in responses {
        let CoreResponse::Events(events) = response else { continue };
        for (name, event) in events {
            let (samples, ms_max) = by_name.entry(name).or_default();
            samples.extend(&event.samples);
            *ms_max = (*ms_max).max(event.ms_max);
        }
    }
    let join = |(name, (mut samples, ms_max)): (&'static str, (Vec<Sample>, u64))| {
        samples.sort();
        let mut event = Event::default();
        for sample in samples {
            event.add(sample);
        }
        event.ms_max = ms_max;
        (name, event)
    };
    by_name.into_iter().map(join).collect()
}

/// Formats a duration as `7s`, `12m`, `3h` or `2d`.
pub(crate) fn short_time(seconds: i64) -> String {
    let mut text = String::new();
    let (value, unit) = match seconds {
        ..60 => (seconds, 's'),
        60..3_600 => (seconds / 60, 'm'),
        3_600..86_400 => (seconds / 3_600, 'h'),
        _ => (seconds / 86_400, 'd'),
    };
    // Writing to a `String` cannot fail.
    let _ = write!(text, "{value}{unit}");
    text
}

/// The histograms of these commands over all cores; of all commands where none is named.
pub(crate) fn write_histograms(
    reply: &mut Reply<'_>,
    responses: &[CoreResponse],
    names: &[String],
) {
    let mut sums: BTreeMap<&str, Histogram> = BTreeMap::new();
    for response in responses {
        let CoreResponse::Histograms(histograms) = response else { continue };
        for (name, histogram) in histograms {
            // A container's name stands for all of its subcommands.
            let parent = name.split('|').next().unwrap_or(name);
            if names.is_empty() || names.iter().any(|wanted| wanted == name || wanted == parent) {
                sums.entry(name).or_default().merge(histogram);
            }
        }
    }
    reply.map(sums.len());
    for (name, histogram) in &sums {
        reply.bulk(name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.integer(histogram.calls as i64);
        reply.bulk(b"histogram_usec");
        let filled: Vec<usize> = (0..BUCKETS).filter(|b| histogram.buckets[*b] > 0).collect();
        reply.map(filled.len());
        let mut cumulative = 0;
        for bucket in filled {
            cumulative += histogram.buckets[bucket];
            reply.integer((bucket_end_ns(bucket) / 1_000) as i64);
            reply.integer(cumulative as i64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::events::{Events, SAMPLES_MAX};

    #[test]
    fn a_second_has_one_sample_and_cores_are_merged() {
        let (mut one, mut other) = (Events::default(), Events::default());
        one.add("command", 10, 5);
        one.add("command", 10, 7);
        one.add("command", 10, 6);
        one.add("command", 12, 3);
        other.add("command", 10, 9);
        other.add("command", 11, 1);
        other.add("expire-cycle", 11, 1);
        let responses = [CoreResponse::Events(one.all()), CoreResponse::Events(other.all())];
        let events = merge_events(&responses);
        let command: Vec<_> = events["command"].samples.iter().map(|s| (s.unix_s, s.ms)).collect();
        assert_eq!(command, [(10, 9), (11, 1), (12, 3)]);
        assert_eq!((events["command"].ms_max, events.len()), (9, 2));
        assert_eq!(other.reset(&["command".into(), "none".into()]).len(), 1);
        assert_eq!(other.reset(&[]).len(), 1);
        assert!(other.all().is_empty());
        (0..500).for_each(|s| one.add("command", s, 1));
        assert_eq!(one.all()[0].1.samples.len(), SAMPLES_MAX);
    }
}
