//! Reports configuration drift between the nodes and the cluster, in NODES and INFO.
//!
//! A setting has drifted if a node's configuration differs from the cluster's value. It is local if
//! the node overrides it on purpose, and unmet if the node cannot satisfy it.

use base::config::shared::{ARCHIVE, MAXMEMORY, display_value};
use base::refusal::RefusalKind;

use crate::context::Context;

/// Extra fields for a node's line in NODES. Empty until the node has reported its settings.
pub(super) fn node_fields(context: &Context, node: u64) -> String {
    let cluster_settings = &context.system.settings.cluster;
    let Some(report) = cluster_settings.nodes.get(&node) else { return String::new() };
    let local: Vec<&str> = report.local.keys().map(String::as_str).collect();
    let [zone, drift, local, unmet] = [
        report.zone.clone(),
        cluster_settings.drift(report).join(","),
        local.join(","),
        report.unmet.join(","),
    ]
    .map(|text| if text.is_empty() { "none".into() } else { text });
    let encrypted = if report.encrypts { "yes" } else { "no" };
    let name =
        if report.name.is_empty() { String::new() } else { format!(" name={}", report.name) };
    format!(" zone={zone} encrypted={encrypted} drift={drift} local={local} unmet={unmet}{name}")
}

/// NODES SETTINGS: a line for each setting in which a node differs from the cluster.
pub(super) fn describe(context: &Context) -> String {
    let (cluster_settings, mut text) = (&context.system.settings.cluster, String::new());
    if !cluster_settings.is_complete() || !context.config.has_port_for_nodes() {
        return format!("{}\r\n", RefusalKind::NoClusterSettings.text());
    }
    let cluster_value =
        |name: &str| display_value(name, cluster_settings.value(name).unwrap_or_default());
    for (node, report) in &cluster_settings.nodes {
        let drift = cluster_settings
            .drift(report)
            .into_iter()
            .map(|it| ("drift", it, report.file_value(it)));
        let local = report.local.iter().map(|(name, value)| ("local", &**name, &**value));
        for (kind, name, value) in drift.chain(local) {
            let (own, cluster) = (display_value(name, value), cluster_value(name));
            text += &format!(
                "{kind}: node {node} names {name} {own:?}; the cluster has {cluster:?}\r\n"
            );
        }
        for name in &report.unmet {
            let why = match name.as_str() {
                ARCHIVE => "cannot use the archive; its own status has the error",
                MAXMEMORY => "has too little memory for maxmemory; lower that, or add memory",
                _ => "stores data in the clear; restart it with --encryption-key",
            };
            text += &format!("unmet: node {node} {why}\r\n");
        }
    }
    text
}

/// Fields of INFO about this node.
pub(super) fn info(context: &Context) -> String {
    let cluster_settings = &context.system.settings.cluster;
    let local_report = cluster_settings.nodes.get(&context.node.node);
    let (drift, unmet) = local_report.map_or((0, 0), |local_report| {
        (cluster_settings.drift(local_report).len(), local_report.unmet.len())
    });
    format!(
        "quoring_settings_shared:{}\r\nquoring_settings_drift:{drift}\r\n\
         quoring_settings_unmet:{unmet}\r\n",
        u8::from(cluster_settings.is_complete() && context.config.has_port_for_nodes())
    )
}
