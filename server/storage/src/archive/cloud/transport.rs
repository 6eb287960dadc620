//! Carries the requests of `object_store`, with the proxies, CAs and limits of [`crate::http`].
//!
//! It blocks, so no future ever waits for it, and none needs a runtime. The crate's own errors
//! would repeat URLs and replies, so every failure leaves here as a [`Setback`].
//!
//! Invariant: no request reaches a metadata service without `archive-instance-metadata`.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use base::config::archive::{Checksum, S3Settings, Service};
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use ureq::http::{HeaderMap, StatusCode};

use crate::archive::s3::{checksum_header, page};
use crate::http::{Client, Failure, Reply, Request, Url, header};

/// The metadata services of Google and Azure answer no request that lacks their header.
const METADATA_HEADERS: [&str; 2] = ["metadata-flavor", "metadata"];

#[derive(Clone)]
pub(super) struct Transport {
    service: Service,
    client: Arc<Client>,
    checksum: Checksum,
    /// `no`, `yes` or a URL.
    instance_metadata: String,
}

/// A request that was not answered with success.
#[derive(Clone, Debug)]
pub(super) struct Setback {
    /// The store's status and error code, or 0 and an empty text.
    pub status: u16,
    pub code: String,
    pub failure: Failure,
    /// Other credentials might succeed.
    pub doubts_credentials: bool,
}

impl Transport {
    pub(super) fn new(service: Service, settings: &S3Settings) -> Result<Transport, String> {
        let ca_file = Some(&*settings.ca_file).filter(|file| !file.is_empty());
        let client = Client::new(ca_file, !settings.endpoint.starts_with("http:"))?.into();
        let instance_metadata = settings.instance_metadata.clone();
        Ok(Transport { service, client, checksum: settings.checksum, instance_metadata })
    }

    fn exchange(&self, mut request: Request<'_>) -> Result<(Reply, HeaderMap), Setback> {
        // The client sets it, except for a method without a body.
        request.headers.remove("content-length");
        let content_type = request.headers.get("content-type").map_or("", String::as_str);
        let token = if METADATA_HEADERS.iter().any(|name| request.headers.contains_key(name)) {
            self.direct_to_metadata(request).and_then(|request| self.ask_for_token(&request))
        } else if content_type == "application/x-www-form-urlencoded" {
            self.ask_for_token(&request)
        } else {
            return self.ask_store(request);
        };
        let failure = |text| Setback { doubts_credentials: true, ..Failure::Lasting(text).into() };
        Ok((token.map_err(failure)?, HeaderMap::new()))
    }

    fn direct_to_metadata<'a>(&self, request: Request<'a>) -> Result<Request<'a>, String> {
        let url = match (&*self.instance_metadata, self.service) {
            ("no", Service::Azure) => {
                return Err("no credentials: set AZURE_STORAGE_KEY, or in Azure give \
                            --archive-instance-metadata yes"
                    .into());
            }
            ("no", _) => {
                return Err("no credentials: set GOOGLE_APPLICATION_CREDENTIALS, or in Google \
                            Cloud give --archive-instance-metadata yes"
                    .into());
            }
            ("yes", _) => request.url,
            (url, _) => {
                let own = Url::parse("the address of instance metadata", url)?;
                Url { query: request.url.query, ..own.join(&request.url.path[1..]) }
            }
        };
        Ok(Request { url, is_local: true, ..request })
    }

    fn ask_for_token(&self, request: &Request<'_>) -> Result<Reply, String> {
        let failure = |cause| format!("no credentials from {}: {cause}", request.url.host);
        let reply = self.client.ask_service(|| Ok(request.clone())).map_err(failure)?;
        if reply.status == 200 {
            return Ok(reply);
        }
        // The code of RFC 6749 only: the description may echo a secret.
        let json: serde_json::Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        let is_code = |text: &&str| text.bytes().all(|it| matches!(it, b'a'..=b'z' | b'_'));
        let code = json["error"].as_str().filter(is_code).unwrap_or("an unexpected reply");
        Err(failure(format!("{code:.64} (HTTP {})", reply.status)))
    }

    fn ask_store(&self, mut request: Request<'_>) -> Result<(Reply, HeaderMap), Setback> {
        let is_google = self.service == Service::Google;
        if is_google && request.method == "PUT" {
            let kind = if self.checksum == Checksum::Md5 { "md5" } else { "crc32c" };
            let sum = checksum_header(self.checksum, request.body);
            request.headers.extend(sum.map(|(_, sum)| ("x-goog-hash", format!("{kind}={sum}"))));
        }
        let (reply, headers) = self.client.send(&request)?;
        // The crate would take any document from Google's address for an empty listing.
        let is_false_listing = is_google && request.is_listing() && page(&reply).is_none();
        if (200..300).contains(&reply.status) && !is_false_listing {
            return Ok((reply, headers));
        }
        let (status, code) = (reply.status, reply.code());
        let failure = reply.refusal(remedy(status, &code));
        Err(Setback { status, code, failure, doubts_credentials: matches!(status, 401 | 403) })
    }
}

fn remedy(status: u16, code: &str) -> &'static str {
    match (status, code) {
        (_, "NoSuchBucket") => "create the bucket",
        (_, "ContainerNotFound") => "create the container",
        (_, "AccessDenied") => "grant the role Storage Object User on the bucket",
        (_, "AuthorizationPermissionMismatch") => {
            "grant the role Storage Blob Data Contributor, or give the signature the permissions \
             rwdl"
        }
        (_, "AuthorizationFailure") => {
            "check the credentials, their expiry time, and the account's network rules"
        }
        (401 | 403, _) => "check the credentials, and this machine's clock",
        (..500, "") => "check --archive-endpoint",
        _ => "",
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let stop = |setback: Setback| HttpError::new(HttpErrorKind::Unknown, setback);
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let url = Url::parse("the address", &head.uri.to_string());
        let url = url.map_err(|text| stop(Failure::Lasting(text).into()))?;
        let names = head.headers.keys().map(|name| name.as_str());
        let headers = names.map(|name| (name, header(&head.headers, name).to_owned())).collect();
        let request = Request { headers, body: &body, ..Request::new(head.method.as_str(), url) };
        let (reply, headers) = self.exchange(request).map_err(stop)?;
        let mut response = HttpResponse::new(reply.body.into());
        *response.status_mut() = StatusCode::from_u16(reply.status).expect("it was a status");
        *response.headers_mut() = headers;
        Ok(response)
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl Setback {
    /// The cause of an error of the crate.
    pub(super) fn behind(error: &object_store::Error) -> Setback {
        let first: &(dyn Error + 'static) = error;
        let causes = || std::iter::successors(Some(first), |&cause| cause.source());
        if let Some(setback) = causes().find_map(|cause| cause.downcast_ref::<Setback>()) {
            return setback.clone();
        }
        // The crate has failed to read a file, or to understand a successful reply.
        let cause = causes().last().unwrap_or(first).to_string();
        // Azure answers a batch of deletions with success, and has each refusal inside.
        if let Some(status) =
            [401, 403].into_iter().find(|it| cause.ends_with(&format!("(code: {it})")))
        {
            let remedy = remedy(status, "AuthorizationPermissionMismatch");
            let failure =
                Failure::Lasting(format!("the deletion is refused (HTTP {status}): {remedy}"));
            return Setback { status, code: String::new(), failure, doubts_credentials: true };
        }
        let is_shown = |it: &char| it.is_ascii_graphic() || *it == ' ';
        // A parser's message quotes its input.
        let cause: String =
            cause.chars().take_while(|it| is_shown(it) && !"\"[".contains(*it)).collect();
        let failure = Failure::Transient(format!("{:.200}", cause.trim()));
        Setback { doubts_credentials: true, ..failure.into() }
    }
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Setback {
        Setback { status: 0, code: String::new(), failure, doubts_credentials: false }
    }
}

impl fmt::Display for Setback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Failure::Transient(text) | Failure::Lasting(text)) = &self.failure;
        f.write_str(text)
    }
}

impl Error for Setback {}
