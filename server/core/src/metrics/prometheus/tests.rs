use super::*;

fn samples(info: &str) -> Vec<String> {
    let mut page = Page::default();
    add_info(&mut page, &info.replace('\n', "\r\n"));
    let text = page.into_text();
    text.lines().filter_map(|line| line.strip_prefix("quoring_")).map(Into::into).collect()
}

#[test]
fn fields_of_every_form_become_samples() {
    let samples = samples(
        "# Any\nnew_field:1.5\narchive_lag_seconds:-1\narchive_restorable:10..20 50..55\n\
         archive_status:failing\nquoring_peer0:node=3,link=down,applies=1-5,behind=7\n\
         run_id:1234\narchive_last_error:a=b\nerrorstat_OOM:count=2\nerrorstat_hidden:count=5\n\
         quoring_version:a\"b\n",
    );
    let expected = [
        "archive_restorable_from_timestamp_seconds 10",
        "archive_restorable_seconds 15",
        "archive_restorable_to_timestamp_seconds 55",
        "archive_restorable_unbroken_from_timestamp_seconds 50",
        "archive_status{state=\"ok\"} 0",
        "archive_status{state=\"failing\"} 1",
        "archive_status{state=\"awaits_base\"} 0",
        "errors_total{code=\"OOM\"} 2",
        "errors_total{code=\"other\"} 5",
        "info_field{field=\"new_field\"} 1.5",
        "peer_entries_behind{node=\"3\"} 7",
        "peer_link{node=\"3\",state=\"up\"} 0",
        "peer_link{node=\"3\",state=\"down\"} 1",
        "server_info{version=\"a\\\"b\"} 1",
    ];
    assert_eq!(samples, expected);
}

#[test]
fn buckets_are_cumulative_and_a_sample_counts_for_many() {
    let mut sum = Snapshot::default();
    let get = sum.durations.entry("get").or_default();
    for (ns, n) in [(1_000, 64), (1_001, 1), (2_000_000_000, 1)] {
        get.add(ns, n);
    }
    let mut page = Page::default();
    add_histograms(&mut page, &sum);
    let text = page.into_text();
    for line in [
        "_bucket{command=\"get\",le=\"0.000001\"} 64",
        "_bucket{command=\"get\",le=\"1\"} 65",
        "_bucket{command=\"get\",le=\"+Inf\"} 66",
        "_sum{command=\"get\"} 2.000065001",
        "_count{command=\"get\"} 66",
    ] {
        assert!(text.contains(&format!("quoring_command_duration_seconds{line}\n")), "{line}");
    }
}
