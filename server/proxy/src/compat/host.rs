// SPDX-License-Identifier: Apache-2.0
//! The released trait [`Host`], which also gets the proxy's log.
//!
//! Owns      the trait, its adapter, and the constructors that take it.
//! Never     changes what the proxy does.

use crate::{
    MemberConnection, Proxy, ProxyHost, ProxySettings,
    tcp::{GatewayTarget, TcpGateway},
};
use futures_util::future::BoxFuture;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};

#[deprecated = "use `ProxyHost`, and a subscriber of `tracing`"]
pub trait Host: Send + Sync {
    fn connect<'a>(
        &'a self,
        url: &'a str,
        protocol: &'a str,
    ) -> BoxFuture<'a, Result<MemberConnection, String>>;
    fn info(&self, message: &str, fields: &[(&str, serde_json::Value)]);
    fn warn(&self, message: &str, fields: &[(&str, serde_json::Value)]);
}

struct HostAdapter(Arc<dyn Host>);

impl ProxyHost for HostAdapter {
    fn connect<'a>(
        &'a self,
        url: &'a str,
        _: Option<SocketAddr>,
        protocol: &'a str,
    ) -> BoxFuture<'a, io::Result<MemberConnection>> {
        Box::pin(async move { self.0.connect(url, protocol).await.map_err(io::Error::other) })
    }

    fn released_host(&self) -> Option<&dyn Host> {
        Some(&*self.0)
    }
}

impl Proxy {
    #[doc(hidden)]
    #[deprecated = "use `spawn`"]
    pub fn start(settings: ProxySettings, host: Arc<dyn Host>) -> Arc<Proxy> {
        Proxy::spawn(settings, Arc::new(HostAdapter(host)))
    }
}

impl TcpGateway {
    #[doc(hidden)]
    #[deprecated = "use `with_host`"]
    pub fn new(targets: Vec<GatewayTarget>, retry_delay: Duration, host: Arc<dyn Host>) -> TcpGateway {
        TcpGateway::with_host(targets, retry_delay, Arc::new(HostAdapter(host)))
    }
}
