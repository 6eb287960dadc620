//! The bucket and prefix of an archive, and what the requests to all object stores share.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use archive::Result;
use archive::store::Listed;
use base::config::archive::Service;

use crate::http::{Attempt, retry_within};

/// The largest page of a listing at S3 and Google Cloud Storage.
const PAGE_NAMES_MAX: usize = 1000;

/// Bounds a runaway listing. Ten million base backup parts would be 160 TiB.
const PAGES_MAX: usize = 10_000;

pub(crate) struct Place {
    pub service: Service,
    /// Azure calls it a container.
    pub bucket: String,
    /// Empty, or it ends in `/`.
    prefix: String,
    /// The store has replied once. Before that, a failure more likely means a wrong address than an
    /// outage.
    has_answered: AtomicBool,
}

/// Asks for one page of a listing. Its keys include the archive's prefix.
pub(super) struct PageRequest {
    pub prefix: String,
    /// Only the first request has this, and only the later ones have a token.
    pub after: Option<String>,
    pub token: Option<String>,
    pub count: usize,
}

/// Keys with their sizes, and the token of the next page.
pub(super) type Page = (Vec<Listed>, Option<String>);

impl Place {
    /// `location` is `BUCKET/PREFIX`. The error does not repeat it, since it may hold a secret.
    pub(crate) fn parse(service: Service, location: &str) -> Result<Place, String> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if !is_valid_name(bucket)
            || location.contains('?')
            || location.split('/').any(|it| matches!(it, "." | ".."))
        {
            let (name, scheme) = (service.name(), service.scheme());
            let bucket = if service == Service::Azure { "CONTAINER" } else { "BUCKET" };
            return Err(format!(
                "an archive in {name} is named {scheme}://{bucket}/PREFIX. The server's address \
                 goes into --archive-endpoint"
            ));
        }
        let folders = prefix.split('/').filter(|folder| !folder.is_empty());
        let prefix = folders.flat_map(|folder| [folder, "/"]).collect();
        Ok(Place { service, bucket: bucket.into(), prefix, has_answered: false.into() })
    }

    /// The store's name of an object.
    pub(super) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    pub(super) fn note_answer(&self) {
        self.has_answered.store(true, Relaxed);
    }

    /// Makes a request with retries. They last for `outage_max` once the store has answered.
    pub(super) fn request<T>(
        &self,
        (action, name): (&str, &str),
        outage_max: Duration,
        attempt: impl Fn() -> Attempt<T>,
    ) -> Result<T> {
        // A name may come from a manifest, and a proxy may resolve `..`.
        if name.is_empty() || name.split('/').any(|part| part == "..") {
            return Err(format!("invalid object name {name:?}").into());
        }
        retry_within(|| outage_max * u32::from(self.has_answered.load(Relaxed)), attempt)
            .map_err(|cause| format!("cannot {action} {self}{name}: {cause}").into())
    }

    /// As [`archive::store::ObjectStore::list_sizes`], also if the store ignores `after`.
    pub(super) fn list(
        &self,
        (prefix, after, limit): (&str, &str, usize),
        fetch: impl Fn(PageRequest) -> Result<Page>,
    ) -> Result<Vec<Listed>> {
        let (mut names, mut token) = (BTreeMap::new(), None);
        for _ in 0..PAGES_MAX {
            let is_first = token.is_none();
            let (keys, next) = fetch(PageRequest {
                prefix: self.key(prefix),
                after: (is_first && !after.is_empty()).then(|| self.key(after)),
                token: token.clone(),
                // Asked for one key, MinIO returns only the folder placeholder, as the last page.
                count: if is_first { limit.clamp(2, PAGE_NAMES_MAX) } else { PAGE_NAMES_MAX },
            })?;
            // Skip folder placeholders, whose names end in a slash.
            let is_wanted =
                |name: &&str| name.starts_with(prefix) && *name > after && !name.ends_with('/');
            for (key, size) in keys {
                let name = key.strip_prefix(&self.prefix).filter(is_wanted);
                names.extend(name.map(|name| (name.to_owned(), size)));
            }
            match next.filter(|_| names.len() < limit) {
                None => return Ok(names.into_iter().take(limit).collect()),
                next if next == token => break,
                next => token = next,
            }
        }
        Err(format!("the listing of {self}{prefix} does not end").into())
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/{}", self.service.scheme(), self.bucket, self.prefix)
    }
}

pub(super) fn is_valid_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
}
