//! Gathers each page's data and renders it. Templates escape every value, and none is marked safe.

use anyhow::Result;
use minijinja::value::Serde;
use minijinja::{Environment, UndefinedBehavior};
use serde_json::json;

use super::activity::{Scan, hot_keys, percentiles, slow_commands};
use super::health::Health;
use super::nodes::Nodes;
use super::plots::{History, microseconds, thousands};
use super::snapshot::Snapshot;
use crate::ctl::archive::time;
use crate::ctl::client::Server;
use crate::ctl::top::load::Sampler;
use crate::ctl::{events, status};

/// In the order of the menu.
pub(crate) const PAGES: [&str; 9] =
    ["overview", "nodes", "shards", "metrics", "top", "commands", "keys", "backups", "events"];

const TOP_ROWS: usize = 10;

/// Path, media type and content.
pub(crate) const ASSETS: [(&str, &str, &str); 3] = [
    ("console.css", "text/css", include_str!("web/console.css")),
    ("console.js", "text/javascript", include_str!("web/console.js")),
    ("logo.svg", "image/svg+xml", include_str!("web/logo.svg")),
];

/// The suffix `.html` turns on escaping.
const TEMPLATES: [(&str, &str); 12] = [
    ("layout.html", include_str!("web/layout.html")),
    ("parts.html", include_str!("web/parts.html")),
    ("login.html", include_str!("web/login.html")),
    ("overview.html", include_str!("web/overview.html")),
    ("nodes.html", include_str!("web/nodes.html")),
    ("shards.html", include_str!("web/shards.html")),
    ("metrics.html", include_str!("web/metrics.html")),
    ("top.html", include_str!("web/top.html")),
    ("commands.html", include_str!("web/commands.html")),
    ("keys.html", include_str!("web/keys.html")),
    ("backups.html", include_str!("web/backups.html")),
    ("events.html", include_str!("web/events.html")),
];

pub(super) struct Pages(Environment<'static>);

/// The state of one login.
pub(super) struct Session {
    pub nodes: Nodes,
    history: History,
    scan: Scan,
    sampler: Sampler,
}

impl Session {
    pub(super) fn open(seed: Server, fallbacks: &[String]) -> Result<Session> {
        Ok(Session {
            nodes: Nodes::open(seed, fallbacks)?,
            history: History::default(),
            scan: Scan::default(),
            sampler: Sampler::default(),
        })
    }
}

impl Pages {
    pub(super) fn new() -> Result<Pages> {
        let mut templates = Environment::new();
        templates.set_undefined_behavior(UndefinedBehavior::Strict);
        // Debug output would quote a template's data in errors.
        templates.set_debug(false);
        let or_dash =
            |format: fn(u64) -> String| move |it: Option<u64>| it.map_or("–".into(), format);
        templates.add_filter("bytes", or_dash(status::bytes));
        templates.add_filter("seconds", or_dash(status::duration));
        templates.add_filter("number", or_dash(thousands));
        templates.add_filter("microseconds", or_dash(|it| microseconds(it as f64)));
        templates.add_filter("utc", |unix_s: i64| {
            jiff::Timestamp::from_second(unix_s).unwrap_or_default().strftime("%F %T").to_string()
        });
        TEMPLATES.iter().try_for_each(|(name, source)| templates.add_template(name, source))?;
        Ok(Pages(templates))
    }

    /// `page` is shown after the login.
    pub(super) fn login(&self, error: &str, user: &str, page: &str) -> Result<String> {
        let data = json!({ "error": error, "user": user, "page": page });
        Ok(self.0.get_template("login.html")?.render(Serde(data))?)
    }

    pub(crate) fn render(&self, page: &str, query: &str, session: &mut Session) -> Result<String> {
        let (Session { nodes, history, scan, sampler }, now_ms) = (session, time::now_ms());
        history.record(now_ms, nodes);
        let cluster = Snapshot::take(nodes);
        let mut data = json!({
            "pages": PAGES,
            "page": page,
            "query": query,
            "user": nodes.seed.user,
            "now_s": now_ms / 1000,
            "health": Health::of(&cluster, nodes),
            "cluster": cluster,
        });
        if matches!(page, "overview" | "metrics") {
            data["plots"] = json!(history.plots());
        }
        // Rates must not span the time that another page was shown.
        if page != "top" {
            *sampler = Sampler::default();
        }
        match page {
            "metrics" => data["percentiles"] = json!(percentiles(nodes)),
            "overview" | "events" => {
                data["events"] = json!(cluster.events);
                data["events_error"] = json!(cluster.events_error);
                data["kinds"] = json!(events::KINDS);
            }
            "top" => data["load"] = json!(sampler.sample(nodes, TOP_ROWS)),
            "commands" => {
                let (runs, keys) = hot_keys(nodes, cluster.leaders.into_iter().collect());
                (data["runs"], data["hot"]) = (json!(runs), json!(keys));
                data["slow"] = json!(slow_commands(nodes, query != "slowest"));
            }
            "keys" => {
                if query == "rescan" {
                    *scan = Scan::default();
                }
                scan.advance(nodes);
                (data["groups"], data["scan"]) = (json!(scan.groups(nodes)), json!(scan));
            }
            _ => {}
        }
        Ok(self.0.get_template(&format!("{page}.html"))?.render(Serde(data))?)
    }
}
