// SPDX-License-Identifier: Apache-2.0
//! The directory or the bucket of a backup, through `object_store`.
//!
//! Owns      the forms of a target's address, and the retries of a request.
//! Holds     1. a put never replaces an object, and returns once the object is durable;
//!           2. a throttled or broken request is repeated for at most [`RETRY_TIME_MAX`];
//!           3. a request to a bucket ends after silence, and not because its link is slow.
//! Never     knows what an object has.

use super::{
    catalog::Catalog,
    name::{LineId, ObjectName},
};
use crate::failure::{Failure, FailureCode, Outcome};
use bytes::Bytes;
use cairn_engine_tool::progress::{Progress, ProgressUnit};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    BackoffConfig, ClientConfigKey, Error, GetOptions, GetRange, ObjectStore, ObjectStoreExt as _, PutMode,
    RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    local::LocalFileSystem,
    path::Path,
    prefix::PrefixStore,
};
use std::{fs::DirBuilder, os::unix::fs::DirBuilderExt as _, sync::Arc, time::Duration};

const RETRY_TIME_MAX: Duration = Duration::from_secs(10);
const RETRIES_MAX: usize = 30;
/// The longest pause between two attempts. After an outage, the backup is this late at most.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
const DELETIONS_AT_ONCE: usize = 8;
/// How long a bucket may be silent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// `object_store` does not show how far an upload has come, so it gets the time for this rate. The kernel ends one
/// that stalls, because the HTTP client sets `TCP_USER_TIMEOUT`.
const UPLOAD_BYTES_PER_S_MIN: u64 = 16 << 10;
/// With this variable the user limits each whole request.
const TOTAL_TIMEOUT_VARIABLE: &str = "AWS_TIMEOUT";
/// A builder that has read the environment cannot turn the limit of a whole request off.
const NO_TOTAL_TIMEOUT: &str = "365days";

/// Returns whether an argument names its target with a scheme.
pub fn is_url(target: &str) -> bool {
    target.split_once("://").is_some_and(|(scheme, _)| scheme.chars().all(|c| c.is_ascii_alphanumeric()))
}

#[derive(Clone)]
pub struct BackupStorage {
    store: Arc<dyn ObjectStore>,
    /// `None` for a directory, and if the user limits whole requests.
    idle_timeout: Option<Duration>,
    /// The target as the user has named it.
    pub address: String,
}

impl BackupStorage {
    /// Opens `s3://BUCKET/PREFIX`, `file:///DIRECTORY` or a directory. With `creates`, makes a missing directory.
    ///
    /// # Errors
    /// If the address has another form, or the variables for S3 do not fit together.
    pub fn open(address: &str, creates: bool) -> Outcome<BackupStorage> {
        let mut idle_timeout = None;
        let store = match address.split_once("://").filter(|_| is_url(address)) {
            Some(("s3", place)) => {
                idle_timeout = std::env::var_os(TOTAL_TIMEOUT_VARIABLE).is_none().then_some(IDLE_TIMEOUT);
                open_bucket(place, idle_timeout.is_some())
            }
            Some(("file", dir)) => open_directory(dir, creates),
            Some((scheme, _)) => {
                return Err(Failure::arguments(format!(
                    "a backup cannot lie at {scheme}://: name a directory or s3://BUCKET/PREFIX, and set AWS_ENDPOINT_URL \
                     for a server other than Amazon's"
                )));
            }
            None => open_directory(address, creates),
        };
        Ok(BackupStorage {
            store: store.map_err(|failure| failure.at(address))?,
            idle_timeout,
            address: address.to_owned(),
        })
    }

    /// Lists one line, or everything.
    pub async fn list(&self, line: Option<LineId>) -> Outcome<Catalog> {
        let prefix = line.map(|line| Path::from(line.to_string()));
        let (mut objects, mut catalog) = (self.store.list(prefix.as_ref()), Catalog::default());
        let mut progress = Progress::new("listing", ProgressUnit::Things("objects"), 0);
        let failed = |error| self.failed("list", &error);
        while let Some(object) = self.in_time(0, objects.try_next()).await.map_err(failed)? {
            catalog.add(object.location.as_ref(), object.size);
            progress.tick(1);
        }
        Ok(catalog)
    }

    /// Returns `None` for an object that does not exist.
    pub async fn get(&self, name: ObjectName) -> Outcome<Option<Bytes>> {
        let mut object = Vec::new();
        loop {
            let bytes_before = object.len();
            match self.read_rest(name, &mut object).await {
                Ok(()) => return Ok(Some(object.into())),
                Err(Error::NotFound { .. }) => return Ok(None),
                // `object_store` resumes a body only within `RETRY_TIME_MAX` of its request. No object ever changes.
                Err(_) if object.len() > bytes_before => {}
                Err(error) => return Err(self.failed("read from", &error)),
            }
        }
    }

    /// Appends the bytes of an object that `object` lacks. After an error it has those that have arrived.
    async fn read_rest(&self, name: ObjectName, object: &mut Vec<u8>) -> Result<(), Error> {
        let range = (!object.is_empty()).then_some(GetRange::Offset(object.len() as u64));
        let options = GetOptions { range, ..GetOptions::default() };
        let response = self.in_time(0, self.store.get_opts(&name.to_string().into(), options)).await?;
        if self.idle_timeout.is_none() && object.is_empty() {
            // This reads a file in one piece.
            *object = response.bytes().await?.into();
            return Ok(());
        }
        let mut chunks = response.into_stream();
        while let Some(chunk) = self.in_time(0, chunks.try_next()).await? {
            object.extend_from_slice(&chunk);
        }
        Ok(())
    }

    pub async fn put(&self, name: ObjectName, object: Bytes) -> Outcome {
        let path = name.to_string().into();
        let upload = self.store.put_opts(&path, object.clone().into(), PutMode::Create.into());
        match self.in_time(object.len(), upload).await {
            Ok(_) => Ok(()),
            // The answer to an earlier attempt was lost.
            Err(Error::AlreadyExists { .. }) if self.get(name).await? == Some(object) => Ok(()),
            Err(error) => Err(self.failed("write to", &error)),
        }
    }

    /// Removes objects in any order. Another copy of the command may have been faster.
    pub async fn delete(&self, names: &[ObjectName]) -> Outcome {
        let delete = async |name: &ObjectName| match self
            .in_time(0, self.store.delete(&name.to_string().into()))
            .await
        {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed("remove from", &error)),
        };
        stream::iter(names).map(delete).buffer_unordered(DELETIONS_AT_ONCE).try_collect().await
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
            let reason = format!(
                "no answer for {} s: check the server, or set {TOTAL_TIMEOUT_VARIABLE}",
                limit.as_secs()
            );
            Error::Generic { store: "S3", source: reason.into() }
        };
        tokio::time::timeout(limit, step).await.map_err(silent)?
    }

    fn failed(&self, verb: &str, error: &Error) -> Failure {
        Failure::new(FailureCode::Io, format!("cannot {verb} {}: {}", self.address, describe(error)))
    }
}

/// Returns the gist of an error: the message of an S3 server, or else the innermost cause.
fn describe(error: &Error) -> String {
    let whole = error.to_string();
    let field = |name: &str| Some(whole.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let cause = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source()).last();
    let gist = match field("Code").zip(field("Message")) {
        Some((code, message)) => format!("{code}: {message}"),
        None => cause.map(ToString::to_string).unwrap_or_default(),
    };
    let advice = if gist.contains("scheme is not allowed") { ": set AWS_ALLOW_HTTP=true" } else { "" };
    cairn_syntax::escape_bytes(gist.as_bytes()) + advice
}

/// Without a trusted authority, as in the image, the HTTP client is not even built for an endpoint without TLS.
fn allow_no_authorities(builder: AmazonS3Builder) -> Outcome<AmazonS3Builder> {
    if !rustls_native_certs::load_native_certs().certs.is_empty() {
        return Ok(builder);
    }
    let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    if !keys
        .iter()
        .find_map(|key| builder.get_config_value(key))
        .is_some_and(|url| url.starts_with("http://"))
    {
        return Err(Failure::error(
            "this machine trusts no authority: name that of the S3 server in SSL_CERT_FILE",
        ));
    }
    Ok(builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true"))
}

fn open_bucket(place: &str, limits_only_silence: bool) -> Outcome<Arc<dyn ObjectStore>> {
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    let prefix = Path::parse(prefix).map_err(|error| Failure::arguments(error.to_string()))?;
    if bucket.is_empty() {
        return Err(Failure::arguments("it names no bucket"));
    }
    let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX };
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
    if limits_only_silence {
        builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), NO_TOTAL_TIMEOUT);
    }
    let store = allow_no_authorities(builder)?.build();
    Ok(Arc::new(PrefixStore::new(store.map_err(|error| Failure::error(error.to_string()))?, prefix)))
}

fn open_directory(dir: &str, creates: bool) -> Outcome<Arc<dyn ObjectStore>> {
    if creates {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    let store = LocalFileSystem::new_with_prefix(dir);
    let store = store.map_err(|error| Failure::new(FailureCode::Io, describe(&error)))?;
    Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)))
}
