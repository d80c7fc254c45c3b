// SPDX-License-Identifier: Apache-2.0
//! Does the steps of `tests/clients/README.md` with tonic.
//!
//! Owns      a channel with tonic's default windows.
//! Never     uses tonic's feature for TLS, which would change the build of the daemon. rustls connects instead.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
    kv_client::KvClient, lease_client::LeaseClient, watch_client::WatchClient, watch_request::RequestUnion,
};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};

use crate::clients::listening::Listening;

const KEYS: usize = 40;
const RENEWALS: usize = 3;
const TTL: i64 = 600;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub(super) async fn run(daemon: &Listening) -> Outcome {
    let channel = connect(daemon).await?;
    for i in 0..KEYS {
        put(&channel, i).await?;
    }
    let all = RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
    let list = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX).range(all).await?;
    assert!(list.into_inner().kvs.into_iter().map(|kv| (kv.key, kv.value)).eq((0..KEYS).map(pair)));
    watch(&channel).await?;
    renew(channel).await
}

async fn connect(daemon: &Listening) -> Outcome<Channel> {
    if daemon.urls.contains(',') {
        let members: Result<Vec<Endpoint>, _> = daemon.urls.split(',').map(str::parse).collect();
        return Ok(Channel::balance_list(members?.into_iter()));
    }
    let endpoint: Endpoint = daemon.urls.parse()?;
    let Some(address) = daemon.urls.strip_prefix("https://") else { return Ok(endpoint.connect().await?) };
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&daemon.authority)?)?;
    let mut config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let mut socket =
        Some(TlsConnector::from(Arc::new(config)).connect("localhost".try_into()?, socket).await?);
    let once = move |_| std::future::ready(socket.take().map(TokioIo::new).ok_or("the connection has ended"));
    Ok(endpoint.connect_with_connector(tower::service_fn(once)).await?)
}

fn pair(i: usize) -> (Bytes, Bytes) {
    let key = format!("k/{}", 100 + i);
    (key.clone().into(), key.repeat(1 + i % 2 * 200_000).into())
}

async fn put(channel: &Channel, i: usize) -> Outcome {
    let (key, value) = pair(i);
    let response =
        KvClient::new(channel.clone()).put(PutRequest { key, value, ..Default::default() }).await?;
    assert_eq!(response.into_inner().header.map(|header| header.revision), Some(i as i64 + 2));
    Ok(())
}

async fn watch(channel: &Channel) -> Outcome {
    let create = WatchCreateRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        start_revision: 2,
        ..Default::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let mut answers = client.watch(tokio_stream::once(request)).await?.into_inner();
    let mut seen = 0;
    while seen <= KEYS {
        for event in answers.message().await?.ok_or("the watch has ended")?.events {
            assert!(event.kv.map(|kv| (kv.key, kv.value)) == Some(pair(seen)), "event {seen}");
            seen += 1;
            if seen == KEYS {
                put(channel, KEYS).await?;
            }
        }
    }
    Ok(())
}

async fn renew(channel: Channel) -> Outcome {
    let mut client = LeaseClient::new(channel);
    let id = client.lease_grant(LeaseGrantRequest { ttl: TTL, id: 0 }).await?.into_inner().id;
    let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }; RENEWALS]);
    let answers = client.lease_keep_alive(requests).await?.into_inner();
    let ttls: Result<Vec<i64>, _> =
        answers.map(|response| response.map(|response| response.ttl)).collect().await;
    assert_eq!(ttls?, [TTL; RENEWALS]);
    Ok(())
}
