//! The source's settings that applications notice. Some are copied, and the others are reported.

use anyhow::Result;
use base::config::{Config, settings};

use crate::ctl::client::{Link, Server};

/// Most are copied after the cut-over, since eviction or events would disturb the copying.
const COPIED: [&str; 13] = [
    "notify-keyspace-events",
    "maxmemory-policy",
    "maxmemory-samples",
    "lfu-log-factor",
    "lfu-decay-time",
    "stream-idmp-duration",
    "stream-idmp-maxsize",
    "timeout",
    "proto-max-bulk-len",
    "busy-reply-threshold",
    "tracking-table-max-keys",
    "search-default-dialect",
    "databases",
];

/// These depend on the target's machine, or decide about access.
const REPORTED: [&str; 6] = [
    "maxmemory",
    "maxmemory-clients",
    "maxclients",
    "client-query-buffer-limit",
    "client-output-buffer-limit",
    "acl-pubsub-default",
];

pub(super) struct Difference {
    name: &'static str,
    source: String,
    target: String,
    is_copied: bool,
}

/// A setting is copied only into an empty target, and only if it has its default there.
pub(super) fn compare(
    source: &mut Link,
    target: &mut Link,
    is_empty: bool,
) -> Result<Vec<Difference>> {
    let (mut differences, mut is_readable) = (Vec::new(), false);
    for name in COPIED.into_iter().chain(REPORTED) {
        let Some((source, target)) = get(source, name)?.zip(get(target, name)?) else { continue };
        is_readable = true;
        let normal = normalize(name, &source);
        let count = |text: &str| text.parse::<usize>().ok();
        let suffices = name == settings::DATABASES && count(&source) <= count(&target);
        if normal.as_ref() != Some(&target) && !suffices {
            let is_default = settings::find(name).is_some_and(|it| it.default_text() == target);
            let is_copied = is_empty && is_default && normal.is_some() && COPIED.contains(&name);
            differences.push(Difference { name, source, target, is_copied });
        }
    }
    if !is_readable {
        let names = COPIED[..2].join(" and ");
        eprintln!(
            "warning: CONFIG GET is refused, so no setting is copied. Compare at least {names}"
        );
    }
    Ok(differences)
}

impl Difference {
    /// Whether the setting is copied first, because the replayed commands depend on it.
    pub(super) fn precedes_data(&self) -> bool {
        self.is_copied && self.name.starts_with("stream-idmp-")
    }

    /// A line for the time before the cut-over.
    pub(super) fn describe(&self) -> String {
        let Difference { name, source, target, is_copied } = self;
        let plan = if *is_copied { "is copied after the cut-over" } else { "is NOT COPIED" };
        format!("setting: {name} {plan}; the source has {source:?}, and the target {target:?}")
    }

    /// Returns a line that tells the result, as an error if the copy has failed.
    pub(super) fn copy(&self, server: &Server) -> Result<String, String> {
        let Difference { name, source, .. } = self;
        if !self.is_copied {
            return Ok(self.describe());
        }
        match Link::open(server).and_then(|mut it| it.ask(&["CONFIG", "SET", name, source])) {
            Ok(_) => Ok(format!("setting: {name} is now {source:?}")),
            Err(why) => {
                Err(format!("setting: FAILED ({why:#}); send CONFIG SET {name} {source:?}"))
            }
        }
    }
}

/// `None` if the server lacks the setting, or does not tell.
fn get(link: &mut Link, name: &str) -> Result<Option<String>> {
    link.send(&["CONFIG", "GET", name])?;
    Ok(link.read()?.pair().and_then(|[_, value]| value.text()).ok())
}

/// The value as Quoring shows it. `None` if Quoring refuses it.
fn normalize(name: &str, value: &str) -> Option<String> {
    let mut config = Config::default();
    settings::take_all(&mut config, vec![(name.into(), value.into())]).ok()?;
    Some(settings::find(name)?.shared_value(&config))
}
