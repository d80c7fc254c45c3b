// SPDX-License-Identifier: Apache-2.0
//! Requests to the API server of the Kubernetes cluster in which this process runs.
//!
//! Owns      the address, the CA, the namespace and the token of the pod's service account.
//! Holds     the token and the CA are read for each request, because the kubelet rotates them.
//! Never     retries, or interprets an object.

use bytes::Bytes;
use cairn_host::{
    run_blocking,
    security::tls::{
        DialTls,
        load::TlsError,
        settings::{AllowedSubjects, DialTlsSettings, ServerTrust, TlsProtocol},
    },
};
use cairn_member::{
    peer::transport::{
        dialer::{ConnectError, PeerDialer},
        http::request_peer,
    },
    printable,
};
use http::{Method, StatusCode};
use serde_json::Value;
use std::{
    env, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(crate) enum KubernetesError {
    #[error("{0} is not set, so this process does not run in a Kubernetes pod")]
    NoPod(&'static str),
    #[error("cannot read {0} of the pod's service account: {1}")]
    ServiceAccount(PathBuf, io::Error),
    #[error("cannot load the CA of the Kubernetes API server: {0}")]
    Ca(#[from] Box<TlsError>),
    #[error("cannot reach the Kubernetes API server: {0}")]
    Connect(#[from] Box<ConnectError>),
    #[error("the Kubernetes API server responds with {status}: {message}")]
    Refused { status: StatusCode, message: String },
    #[error("the response of the Kubernetes API server is not JSON: {0}")]
    Body(#[from] serde_json::Error),
}

impl KubernetesError {
    /// Returns whether the API server is unreachable or overloaded, so that the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            KubernetesError::Connect(_) => true,
            KubernetesError::Refused { status, .. } => {
                status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
            }
            _ => false,
        }
    }
}

/// An object in the pod's namespace.
pub(crate) struct ObjectPath {
    /// Such as `api/v1`.
    pub group: &'static str,
    /// Such as `secrets/NAME`.
    pub resource: String,
}

/// Who writes the fields of a server-side apply.
pub(crate) enum ApplyMode {
    /// The request fails if another one has set the same fields to other values.
    Create,
    Overwrite,
}

impl ObjectPath {
    pub(crate) fn scale_of(stateful_set: &str) -> ObjectPath {
        ObjectPath { group: "apis/apps/v1", resource: format!("statefulsets/{stateful_set}/scale") }
    }

    /// Returns `None` if the object does not exist.
    pub(crate) async fn get(&self) -> Result<Option<Value>, KubernetesError> {
        match self.request(Method::GET, "", Bytes::new()).await {
            Err(KubernetesError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Unlike a POST, a server-side apply works with a Role that names the objects which it may create.
    pub(crate) async fn apply(&self, object: &Value, mode: ApplyMode) -> Result<(), KubernetesError> {
        let query = match mode {
            ApplyMode::Create => format!("?fieldManager=cairn-{:016x}", fastrand::u64(..)),
            ApplyMode::Overwrite => "?fieldManager=cairn&force=true".to_owned(),
        };
        self.request(Method::PATCH, &query, object.to_string().into()).await.map(drop)
    }

    async fn request(&self, method: Method, query: &str, body: Bytes) -> Result<Value, KubernetesError> {
        let url = server_url()?;
        let ServiceAccount { namespace, token, dialer } = run_blocking(ServiceAccount::read).await?;
        let path = format!("/{}/namespaces/{namespace}/{}{query}", self.group, self.resource);
        let headers = [
            ("authorization", format!("Bearer {token}")),
            ("content-type", "application/apply-patch+yaml".to_owned()),
            ("user-agent", format!("cairn/{}", env!("CARGO_PKG_VERSION"))),
        ];
        let response = request_peer(&dialer, &url, method, &path, &headers, body, REQUEST_TIMEOUT).await;
        let response = response.map_err(Box::new)?;
        let object = serde_json::from_slice::<Value>(&response.body);
        if response.status.is_success() {
            return Ok(object?);
        }
        let message = object.ok().and_then(|status| Some(printable(status["message"].as_str()?.as_bytes())));
        Err(KubernetesError::Refused { status: response.status, message: message.unwrap_or_default() })
    }
}

fn server_url() -> Result<String, KubernetesError> {
    let variable = |name| env::var(name).map_err(|_| KubernetesError::NoPod(name));
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?;
    Ok(if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") })
}

struct ServiceAccount {
    namespace: String,
    token: String,
    dialer: PeerDialer,
}

impl ServiceAccount {
    fn read() -> Result<ServiceAccount, KubernetesError> {
        Ok(ServiceAccount {
            namespace: read_account_file("namespace")?,
            token: read_account_file("token")?,
            dialer: dialer().map_err(Box::new)?,
        })
    }
}

#[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
fn read_account_file(name: &str) -> Result<String, KubernetesError> {
    let file = Path::new(SERVICE_ACCOUNT_DIR).join(name);
    match fs::read_to_string(&file) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(KubernetesError::ServiceAccount(file, error)),
    }
}

fn dialer() -> Result<PeerDialer, TlsError> {
    let file = Path::new(SERVICE_ACCOUNT_DIR).join("ca.crt");
    let trust = ServerTrust::Authorities { file, revoked: None, allowed: AllowedSubjects::Any };
    let tls = DialTls::new(DialTlsSettings { shown: None, trust, protocol: TlsProtocol::default() })?;
    Ok(PeerDialer::new(Some(Arc::new(tls))))
}
