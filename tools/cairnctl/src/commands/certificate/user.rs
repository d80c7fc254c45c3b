// SPDX-License-Identifier: Apache-2.0
//! `user add --with-certificate`: a user, and the files with which a client is that user.
//!
//! Holds     1. the private key is made here, and only its public half is sent;
//!           2. a second run keeps the key and renews the certificate, so it also continues an interrupted one.
//!              Only a revoked key gives way to a new one.
//! Never     grants a role, or changes a user that exists.

use super::Invocation;
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::{FlagSpec, FlagValues, duration, switch, text},
    json::Object,
    print::{self, OutputFormat},
};
use cairn_core::registry::{KEY_REVOKED, authority_id};
use cairn_engine::io::{FileAccess, ReplaceOptions, replace_file};
use cairn_insight::{SignRequest, SignResponse};
use cairn_proto::{errors, etcdserverpb as pb};
use cairn_tls::explain_unusable_private_key;
use rcgen::{KeyPair, PublicKeyData as _};
use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};
use x509_parser::pem::Pem;

pub(crate) const WITH_CERTIFICATE: FlagSpec =
    switch("with-certificate", "Also issue a client certificate and key; renews for an existing user").own();
pub(crate) const DIR: FlagSpec =
    text("certificate-dir", "", "Output directory for the certificate and key (default NAME.certs)").own();
pub(crate) const TTL: FlagSpec =
    duration("certificate-ttl", "365d", "Validity period of the certificate").own();

pub(crate) fn is_wanted(values: &FlagValues) -> Outcome<bool> {
    let is_wanted = values.switch(WITH_CERTIFICATE.name);
    if !is_wanted && let Some(flag) = [DIR.name, TTL.name].into_iter().find(|flag| values.is_set(flag)) {
        return Err(Failure::arguments(format!("--{flag} needs --with-certificate")));
    }
    Ok(is_wanted)
}

pub(crate) async fn add_user(call: &Invocation, client: &Client, user: pb::AuthUserAddRequest) -> Outcome {
    if !matches!(call.printer.format, OutputFormat::Simple | OutputFormat::Json) {
        return Err(call.printer.unsupported());
    }
    let name = user.name.clone();
    let has_password = !user.password.is_empty();
    let dir = PathBuf::from(
        call.values.explicit(DIR.name).unwrap_or_else(|| format!("{}.certs", name.replace('/', "_"))),
    );
    let [authority_file, certificate_file, key_file] =
        ["ca.pem", "client.pem", "client.key"].map(|file| dir.join(file));
    let key = match read(&key_file)? {
        Some(pem) => KeyPair::from_pem(&pem).map_err(|_| explain_unusable_private_key(pem.as_bytes())),
        None => KeyPair::generate().map_err(|error| error.to_string()),
    };
    let key = key.map_err(|reason| Failure::error(reason).at(key_file.display()))?;
    // The cluster records each certificate, so all that can be refused is refused before.
    if has_password
        && client.soon(client.auth().user_get(pb::AuthUserGetRequest { name: name.clone() })).await.is_ok()
    {
        return Err(Failure::error(errors::USER_ALREADY_EXIST.text));
    }
    if let Some(old) = read(&authority_file)?
        && is_of_other_cluster(call, client, &old).await?
    {
        let file = authority_file.display();
        return Err(Failure::error(format!("{file} is of another cluster: name another --certificate-dir")));
    }
    let (key, signed) = match sign(call, client, &name, &key).await {
        Err(failure) if failure.is(KEY_REVOKED) => {
            let key = KeyPair::generate().map_err(|error| Failure::error(error.to_string()))?;
            let signed = sign(call, client, &name, &key).await?;
            (key, signed)
        }
        signed => (key, signed?),
    };
    let is_new = match client.with_long_timeout().soon(client.auth().user_add(user)).await {
        Err(error) if error.text == errors::USER_ALREADY_EXIST.text && !has_password => false,
        added => added.map(|_| true)?,
    };
    for (file, text) in [
        (&key_file, key.serialize_pem()),
        (&authority_file, signed.authority),
        (&certificate_file, signed.certificate),
    ] {
        write_private(file, text.as_bytes())?;
    }
    let endpoints = endpoints_for_clients(client).await;
    print_result(call, &endpoints, &name, is_new, [authority_file, certificate_file, key_file])
}

/// Replaces a file durably and in one step. If root writes it, it keeps its owner, or gets that of its directory.
fn write_private(file: &Path, content: &[u8]) -> Outcome {
    let write = || -> io::Result<()> {
        let file = std::path::absolute(file)?;
        let dir = file.parent().unwrap_or(&file);
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let options = ReplaceOptions { access: FileAccess::PrivateToPreviousOwner, ..Default::default() };
        replace_file(&file, content, options)
    };
    write().map_err(|error| Failure::from(error).at(file.display()))
}

fn authority_ids(pem: &str) -> Vec<String> {
    let blocks = Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok);
    blocks.filter_map(|block| Some(authority_id(block.parse_x509().ok()?.subject().as_raw()))).collect()
}

/// Returns whether the certificates of `pem` come from no CA that this cluster has, or has had.
async fn is_of_other_cluster(call: &Invocation, client: &Client, pem: &str) -> Outcome<bool> {
    let mut own = authority_ids(&read(Path::new(call.values.text("cacert")))?.unwrap_or_default());
    if let Some(authority) = client.facts().await?.authority {
        own = [vec![authority.id, authority.next_id], authority.dropped_ids].concat();
    }
    Ok(!authority_ids(pem).iter().any(|id| own.contains(id)))
}

async fn sign(call: &Invocation, client: &Client, user: &str, key: &KeyPair) -> Outcome<SignResponse> {
    let public_key = key.subject_public_key_info().into();
    let ttl_s = call.values.duration(TTL.name).as_secs();
    client.soon(client.certificates().sign(SignRequest { user: user.to_owned(), public_key, ttl_s })).await
}

/// Returns the client URLs of all voters. Endpoints that are not those of members, such as a load balancer, stay.
async fn endpoints_for_clients(client: &Client) -> String {
    let endpoints = Vec::from_iter(client.channel.endpoints().iter().map(ToString::to_string));
    let list = client.soon(client.cluster().member_list(pb::MemberListRequest { linearizable: true })).await;
    let members = list.map(|list| list.members).unwrap_or_default();
    let voters = members.into_iter().filter(|member| !member.is_learner);
    let mut urls = Vec::from_iter(voters.flat_map(|member| member.client_urls));
    urls.sort();
    let is_local =
        |url: &String| ["//localhost:", "//127.0.0.1:"].iter().any(|host| format!("//{url}").contains(host));
    let names_members =
        endpoints.iter().any(|url| is_local(url) || urls.iter().any(|own| own.ends_with(url)));
    if names_members && !urls.is_empty() { urls.join(",") } else { endpoints.join(",") }
}

fn print_result(
    call: &Invocation,
    endpoints: &str,
    name: &str,
    is_new: bool,
    files: [PathBuf; 3],
) -> Outcome {
    let [cacert, cert, key] = files.map(|file| file.display().to_string());
    if call.printer.format == OutputFormat::Json {
        let fields =
            Object::new().optional("user", name).field("created", is_new).optional("endpoints", endpoints);
        return print::line(fields.optional("cacert", &cacert).optional("cert", &cert).optional("key", &key));
    }
    print::line(if is_new {
        format!(
            "User {name} created. It has no rights until you give it a role:\n  cairnctl user grant-role {name} ROLE"
        )
    } else {
        format!("User {name} exists, and has a new certificate.")
    })?;
    print::line(format!("A client connects with:\n  --endpoints={endpoints}"))?;
    print::line(format!("  --cacert={cacert}\n  --cert={cert}\n  --key={key}"))
}

fn read(file: &Path) -> Outcome<Option<String>> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| Failure::from(error).at(file.display())),
    }
}
