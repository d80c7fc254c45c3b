// SPDX-License-Identifier: Apache-2.0
//! The objects of a backup in a bucket of S3, through `object_store`.
//!
//! Owns      the retries of a request, and its error message.
//! Holds     1. a throttled or broken request is repeated for at most [`RETRY_TIME_MAX`];
//!           2. a request ends after silence, and not because its link is slow;
//!           3. a put may replace its object. Only its own writer has that name, and it sends the same bytes again.
//! Never     decides where the settings come from.

use super::{Backend, ListRange, s3_settings::S3Settings};
use crate::{
    error::{BackupError, Result},
    layout::{catalog::Catalog, name::ObjectName, object},
};
use bytes::Bytes;
use cairn_cli::progress::{Progress, ProgressUnit};
use futures_util::{FutureExt as _, TryStreamExt as _, future::BoxFuture};
use object_store::{
    BackoffConfig, Error, GetOptions, GetRange, ListResult, ObjectStore as _, ObjectStoreExt as _,
    RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, Checksum},
    list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore as _},
    path::Path,
};
use std::{io, sync::OnceLock, time::Duration};

const RETRY_TIME_MAX: Duration = Duration::from_secs(10);
const RETRIES_MAX: usize = 30;
/// For a page of a listing that breaks off.
const PAGE_RETRIES_MAX: usize = 3;
/// The longest pause between two attempts. After an outage, the backup is this late at most.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The idle timeout of a request to a bucket.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// `object_store` does not show how far an upload has come, so it gets the time for this rate. The kernel ends one
/// that stalls, because the HTTP client sets `TCP_USER_TIMEOUT`.
const UPLOAD_BYTES_PER_S_MIN: u64 = 16 << 10;
/// The name of each timeline begins with one of these.
const HEX_DIGITS: &str = "0123456789abcdef";

pub(super) struct Bucket {
    store: AmazonS3,
    builder: AmazonS3Builder,
    /// For a bucket with Object Lock, once it has asked for checksums. Some other servers refuse them.
    store_with_checksums: OnceLock<AmazonS3>,
    /// Empty, or with a slash at its end.
    prefix: String,
    /// `None` if the user limits whole requests.
    idle_timeout: Option<Duration>,
    has_credentials: bool,
}

impl Bucket {
    /// Opens `BUCKET/PREFIX`.
    pub(super) fn open(place: &str) -> Result<Bucket> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let prefix = Path::parse(prefix).map_err(|error| BackupError::usage(error.to_string()))?.to_string();
        if bucket.is_empty() {
            return Err(BackupError::usage("it names no bucket"));
        }
        if !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte)) {
            return Err(BackupError::usage("the name of a bucket has only letters, digits, dots and dashes"));
        }
        let S3Settings { builder, has_credentials, limits_whole_requests } = S3Settings::load()?;
        let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX };
        let builder = builder.with_bucket_name(bucket).with_retry(retry).with_disable_bulk_delete(true);
        Ok(Bucket {
            store: builder.clone().build().map_err(|error| BackupError::other(error.to_string()))?,
            builder,
            store_with_checksums: OnceLock::new(),
            prefix: if prefix.is_empty() { prefix } else { prefix + "/" },
            idle_timeout: (!limits_whole_requests).then_some(IDLE_TIMEOUT),
            has_credentials,
        })
    }

    /// Returns the names of the folders and objects directly below the prefix.
    async fn top_names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        let options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
        let add = |page: ListResult| {
            // Some servers ignore the delimiter.
            let paths = page.objects.iter().map(|object| &object.location).chain(&page.common_prefixes);
            names.extend(paths.filter_map(|path| self.relative(path)?.split('/').next().map(str::to_owned)));
        };
        self.list_pages("", options, add).await?;
        Ok(names)
    }

    async fn list(&self, range: ListRange) -> io::Result<Catalog> {
        let mut progress = Progress::new("listing", ProgressUnit::Things("objects"), 0);
        let mut catalog = Catalog::default();
        let offset = (!range.first.is_empty()).then(|| format!("{}{}", self.prefix, range.first));
        let add = |page: ListResult| {
            for object in page.objects {
                catalog.add(self.relative(&object.location).unwrap_or(object.location.as_ref()), object.size);
                progress.tick(1);
            }
        };
        let options = PaginatedListOptions { offset, ..Default::default() };
        let unreadable = self.list_pages(&range.folder, options, add).await?;
        catalog.foreign.sort_unstable();
        catalog.foreign.dedup();
        catalog.foreign.extend(unreadable);
        Ok(catalog)
    }

    /// Passes on the pages of a folder. `object_store` refuses a whole page for one name such as `a//b`. At the top
    /// the timelines are then listed without the other names, and some pages come twice. Returns that name.
    async fn list_pages(
        &self,
        folder: &str,
        options: PaginatedListOptions,
        mut each: impl FnMut(ListResult),
    ) -> io::Result<Option<String>> {
        match self.list_prefix(folder, options.clone(), &mut each).await {
            Err(Error::InvalidPath { source }) if folder.is_empty() => {
                for digit in HEX_DIGITS.chars() {
                    let listed = self.list_prefix(&digit.to_string(), options.clone(), &mut each).await;
                    listed.map_err(|error| self.describe(&error))?;
                }
                Ok(Some(source.to_string()))
            }
            listed => listed.map(|()| None).map_err(|error| self.describe(&error)),
        }
    }

    async fn list_prefix(
        &self,
        start: &str,
        mut options: PaginatedListOptions,
        each: &mut impl FnMut(ListResult),
    ) -> Result<(), Error> {
        let prefix = Some(format!("{}{start}", self.prefix)).filter(|prefix| !prefix.is_empty());
        loop {
            let page = self.list_page(prefix.as_deref(), &options).await?;
            each(page.result);
            options.page_token = page.page_token;
            if options.page_token.is_none() {
                return Ok(());
            }
        }
    }

    /// `object_store` repeats a request only until its response begins.
    async fn list_page(
        &self,
        prefix: Option<&str>,
        options: &PaginatedListOptions,
    ) -> Result<PaginatedListResult, Error> {
        let request = || self.in_time(0, self.store.list_paginated(prefix, options.clone()));
        for _ in 0..PAGE_RETRIES_MAX {
            match request().await {
                Err(error) if error.to_string().contains("list response body") => {}
                result => return result,
            }
        }
        request().await
    }

    async fn get(&self, name: ObjectName) -> io::Result<Option<Bytes>> {
        let mut bytes = Vec::new();
        loop {
            let bytes_before = bytes.len();
            match self.read_rest(name, &mut bytes).await {
                Ok(()) => return Ok(Some(bytes.into())),
                Err(Error::NotFound { .. }) => return Ok(None),
                // `object_store` resumes a body only within `RETRY_TIME_MAX` of its request. No object ever changes.
                Err(_) if bytes.len() > bytes_before => {}
                Err(error) => return Err(self.describe(&error)),
            }
        }
    }

    /// Appends the bytes of an object that `bytes` lacks. After an error it has those that have arrived.
    async fn read_rest(&self, name: ObjectName, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let range = (!bytes.is_empty()).then_some(GetRange::Offset(bytes.len() as u64));
        let options = GetOptions { range, ..GetOptions::default() };
        let response = self.in_time(0, self.store.get_opts(&self.path_of(name), options)).await?;
        let mut chunks = response.into_stream();
        while let Some(chunk) = self.in_time(0, chunks.try_next()).await? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() >= object::HEAD_BYTES && bytes.len() as u64 >= object::bytes_to_read(name, bytes) {
                break;
            }
        }
        Ok(())
    }

    async fn put(&self, name: ObjectName, bytes: Bytes) -> io::Result<()> {
        let path = self.path_of(name);
        let put_to = |store: AmazonS3| {
            let path = path.clone();
            let payload = bytes.clone().into();
            self.in_time(bytes.len(), async move { store.put(&path, payload).await })
        };
        let written = match self.store_with_checksums.get() {
            Some(store) => put_to(store.clone()).await,
            None => match put_to(self.store.clone()).await {
                Err(error) if asks_for_checksum(&error) => {
                    let store = self.builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
                    put_to(self.store_with_checksums.get_or_init(|| store).clone()).await
                }
                written => written,
            },
        };
        written.map(drop).map_err(|error| self.describe(&error))
    }

    async fn delete(&self, name: ObjectName) -> io::Result<()> {
        match self.in_time(0, self.store.delete(&self.path_of(name))).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.describe(&error)),
        }
    }

    fn path_of(&self, name: ObjectName) -> Path {
        Path::parse(format!("{}{name}", self.prefix)).expect("the prefix is a path, and a name is plain")
    }

    fn relative<'p>(&self, path: &'p Path) -> Option<&'p str> {
        path.as_ref().strip_prefix(&self.prefix)
    }

    /// Waits for the next step of a request, which first sends `upload_bytes`.
    async fn in_time<T>(
        &self,
        upload_bytes: usize,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(idle_timeout) = self.idle_timeout else { return step.await };
        let limit = idle_timeout + Duration::from_secs(upload_bytes as u64 / UPLOAD_BYTES_PER_S_MIN);
        let silent = |_| {
            let reason = format!("no answer for {} s: check the server, or set AWS_TIMEOUT", limit.as_secs());
            Error::Generic { store: "S3", source: reason.into() }
        };
        tokio::time::timeout(limit, step).await.map_err(silent)?
    }

    /// Returns the gist of an error with the next step: the message of an S3 server, or else the innermost cause.
    fn describe(&self, error: &Error) -> io::Error {
        let whole = error.to_string();
        let field = |name: &str| Some(whole.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let cause =
            std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source()).last();
        let message = field("Code").zip(field("Message"));
        let gist = match message {
            Some((code, message)) => format!("{code}: {message}"),
            None => cause.map(ToString::to_string).unwrap_or_default(),
        };
        let advice = if gist.contains("scheme is not allowed") {
            ": set AWS_ALLOW_HTTP=true"
        } else if gist.contains("peer certificate") {
            ": name the server's authority in AWS_CA_BUNDLE"
        } else if message.is_none() && !self.has_credentials {
            "\nno credentials are in AWS_ACCESS_KEY_ID or in a profile, so those of the machine were asked for"
        } else {
            ""
        };
        io::Error::other(cairn_common::syntax::escape_bytes(gist.as_bytes()) + advice)
    }
}

impl Backend for Bucket {
    fn top_names(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        self.top_names().boxed()
    }

    fn list(&self, range: ListRange) -> BoxFuture<'_, io::Result<Catalog>> {
        self.list(range).boxed()
    }

    fn get(&self, name: ObjectName) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        self.get(name).boxed()
    }

    fn put(&self, name: ObjectName, object: Bytes) -> BoxFuture<'_, io::Result<()>> {
        self.put(name, object).boxed()
    }

    fn delete(&self, name: ObjectName) -> BoxFuture<'_, io::Result<()>> {
        self.delete(name).boxed()
    }

    fn is_remote(&self) -> bool {
        true
    }
}

/// Amazon says so if a bucket has Object Lock with a default retention.
fn asks_for_checksum(error: &Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    text.contains("content-md5") || text.contains("x-amz-checksum")
}
