//! An object store in Google Cloud Storage or Azure, through the crate `object_store` (ADR 135).
//!
//! - `accounts`: endpoints and credentials. `transport`: the crate's requests over [`crate::http`].
//!
//! Invariant: errors contain no secrets, and nothing that varies between attempts.

mod accounts;
mod transport;

pub use accounts::{AZURE_FILE_VARIABLE, GOOGLE_FILE_VARIABLE, is_azure_login, is_google_key};

use std::cell::Cell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use archive::store::{Listed, ObjectStore};
use archive::{Error, Result};
use base::config::archive::{S3Settings, Service};
use futures_executor::block_on;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStoreExt, PutMode};
use transport::{Setback, Transport};

use super::place::Place;
use crate::http::Failure;

const ARCHIVAL: &str = ": it has moved to the archive tier. Exclude the archive from lifecycle \
    rules, and rehydrate its blobs";

trait Api: object_store::ObjectStore + PaginatedListStore {}

impl<T: object_store::ObjectStore + PaginatedListStore> Api for T {}

pub struct Cloud {
    place: Place,
    settings: S3Settings,
    transport: Transport,
    /// `None` after a refusal, so that the next request reads the credentials again.
    api: Mutex<Option<Arc<dyn Api>>>,
}

/// The bytes of a range.
struct Part {
    offset: u64,
    bytes: Vec<u8>,
    object_bytes: u64,
}

impl Cloud {
    /// `location` is `BUCKET/PREFIX`. It reads files, and sends nothing.
    pub fn open(service: Service, location: &str, settings: &S3Settings) -> Result<Cloud> {
        let place = Place::parse(service, location)?;
        let transport = Transport::new(service, settings)?;
        let api = Mutex::new(Some(accounts::connect(&place, settings, &transport)?));
        Ok(Cloud { place, settings: settings.clone(), transport, api })
    }

    fn read(&self, name: &str, range: Option<GetRange>) -> Result<Option<Part>> {
        let get = async |api: &dyn Api, path: Path| {
            let options = GetOptions { range: range.clone(), ..GetOptions::default() };
            let reply = api.get_opts(&path, options).await?;
            let (offset, object_bytes) = (reply.range.start, reply.meta.size);
            Ok(Ok(Some(Part { offset, bytes: reply.bytes().await?.into(), object_bytes })))
        };
        self.send(("read", name), get, |setback| match (setback.status, &*setback.code) {
            (_, "NoSuchKey" | "BlobNotFound") => Some(Ok(None)),
            // The object ends before the range.
            (416, _) => Some(Ok(Some(Part { offset: 0, bytes: Vec::new(), object_bytes: 0 }))),
            // A restore would have to wait for hours, so the archive must not rely on this object.
            (_, "BlobArchived") => Some(Err(Error::missing(name).suffixed(ARCHIVAL))),
            _ => None,
        })?
    }

    /// Sends a request with retries. `accept` gives the result for a refusal that is an answer.
    fn send<T>(
        &self,
        (action, name): (&str, &str),
        request: impl AsyncFn(&dyn Api, Path) -> object_store::Result<T>,
        accept: impl Fn(&Setback) -> Option<T>,
    ) -> Result<T> {
        let has_renewed = Cell::new(false);
        let attempt = || {
            let path = Path::parse(self.place.key(name));
            let path = path.map_err(|_| Failure::Lasting("the name is invalid".into()))?;
            let api = self.current_api().map_err(Failure::Lasting)?;
            let setback = match block_on(request(&*api, path)) {
                Ok(value) => return Ok(value),
                Err(error) => Setback::behind(&error),
            };
            if setback.doubts_credentials {
                *self.cached_api() = None;
                if !has_renewed.replace(true) {
                    return Err(Failure::Transient(setback.to_string()));
                }
            }
            accept(&setback).ok_or(setback.failure)
        };
        let result = self.place.request((action, name), self.settings.outage_max, attempt);
        result.inspect(|_| self.place.note_answer())
    }

    fn current_api(&self) -> Result<Arc<dyn Api>, String> {
        let mut cached = self.cached_api();
        let connect = || accounts::connect(&self.place, &self.settings, &self.transport);
        let api = cached.take().map_or_else(connect, Ok)?;
        Ok(Arc::clone(cached.insert(api)))
    }

    fn cached_api(&self) -> MutexGuard<'_, Option<Arc<dyn Api>>> {
        self.api.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ObjectStore for Cloud {
    /// False also where an earlier try has stored these bytes, and its reply was lost.
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        let put = async |api: &dyn Api, path: Path| {
            api.put_opts(&path, bytes.to_vec().into(), PutMode::Create.into()).await.map(|_| true)
        };
        self.send(("write", name), put, |setback| {
            let codes = ["PreconditionFailed", "ConditionNotMet", "BlobAlreadyExists"];
            codes.contains(&&*setback.code).then_some(false)
        })
    }

    fn get(&self, name: &str, first_bytes: Option<u64>) -> Result<Option<Vec<u8>>> {
        self.get_range(name, 0, first_bytes.unwrap_or(u64::MAX))
    }

    fn get_range(&self, name: &str, offset: u64, len: u64) -> Result<Option<Vec<u8>>> {
        let range = match offset.checked_add(len.max(1)).filter(|end| i64::try_from(*end).is_ok()) {
            Some(end) => Some(GetRange::Bounded(offset..end)),
            None => (offset > 0).then_some(GetRange::Offset(offset)),
        };
        let Some(Part { mut bytes, .. }) = self.read(name, range)? else { return Ok(None) };
        bytes.truncate(len as usize);
        Ok(Some(bytes))
    }

    /// Azure has no ranges that count from the end, so a first request asks for the size.
    fn get_end(&self, name: &str, len: u64) -> Result<Option<(u64, Vec<u8>)>> {
        let Some(first) = self.read(name, Some(GetRange::Bounded(0..1)))? else { return Ok(None) };
        let range = GetRange::Offset(first.object_bytes.saturating_sub(len));
        Ok(self.read(name, Some(range))?.map(|part| (part.offset, part.bytes)))
    }

    fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        Ok(self.list_sizes(prefix, after, limit)?.into_iter().map(|(name, _)| name).collect())
    }

    fn list_sizes(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Listed>> {
        self.place.list((prefix, after, limit), |wanted| {
            let options = PaginatedListOptions {
                offset: wanted.after,
                max_keys: Some(wanted.count),
                page_token: wanted.token,
                ..PaginatedListOptions::default()
            };
            let list = async |api: &dyn Api, _: Path| {
                api.list_paginated(Some(&wanted.prefix), options.clone()).await
            };
            let page = self.send(("list", prefix), list, |_| None)?;
            let keys = page.result.objects.into_iter();
            Ok((keys.map(|it| (it.location.into(), Some(it.size))).collect(), page.page_token))
        })
    }

    fn delete(&self, name: &str) -> Result<()> {
        let delete = async |api: &dyn Api, path: Path| match api.delete(&path).await {
            // Azure gets a batch of one, whose reply has the blob's status inside.
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => result,
        };
        self.send(("remove", name), delete, |it| (it.code == "NoSuchKey").then_some(()))
    }
}
