// SPDX-License-Identifier: Apache-2.0
//! `user add --with-certificate`: a user, and the files with which a client is that user.
//!
//! Holds     1. the private key is made here, and only its public half is sent;
//!           2. a second run keeps the key and renews the certificate, so it also continues an interrupted one.
//!              Only a key that is revoked, or that another CA has signed, gives way to a new one.
//! Never     grants a role, or changes a user that exists.

use super::Invocation;
use crate::{
    connect::{Client, lock_directory_of},
    failure::{Failure, Outcome},
    flags::{FlagSpec, FlagValues, duration, switch, text},
    json::Object,
    print::{self, OutputFormat},
};
use cairn_core::registry::{KEY_REVOKED, authority_id};
use cairn_engine::io::{FileAccess, ReplaceOptions, parent_of, replace_file};
use cairn_insight::{SignRequest, SignResponse};
use cairn_proto::{errors, etcdserverpb as pb};
use cairn_tls::explain_unusable_private_key;
use rcgen::{KeyPair, PublicKeyData as _};
use std::{
    fs::{self, DirBuilder, File},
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
    let old_issuer = issuer_of(&certificate_file)?;
    let fresh_key = KeyPair::generate().map_err(|error| Failure::error(error.to_string()))?;
    let signed = match sign(call, client, &name, &key, &fresh_key).await {
        Err(failure) if failure.is(KEY_REVOKED) => sign(call, client, &name, &fresh_key, &fresh_key).await?,
        signed => signed?,
    };
    let keeps_key = certifies(&signed.certificate, &key);
    let key = if keeps_key { key } else { fresh_key };
    let is_new = match client.with_long_timeout().soon(client.auth().user_add(user)).await {
        Err(error) if error.text == errors::USER_ALREADY_EXIST.text && !has_password => false,
        added => added.map(|_| true)?,
    };
    write_together(&[
        (&authority_file, signed.authority),
        (&key_file, key.serialize_pem()),
        (&certificate_file, signed.certificate),
    ])?;
    if !keeps_key {
        eprintln!("The private key is new too. Copy client.key to the client together with client.pem.");
    } else if old_issuer.is_some() && old_issuer != issuer_of(&certificate_file)? {
        eprintln!(
            "Another CA has signed the same private key. If that key may be stolen, revoke its certificate."
        );
    }
    let endpoints = endpoints_for_clients(client).await;
    print_result(call, &endpoints, &name, is_new, [authority_file, certificate_file, key_file])
}

fn issuer_of(file: &Path) -> Outcome<Option<Vec<u8>>> {
    let pem = read(file)?.unwrap_or_default();
    let first = Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok).next();
    Ok(first.and_then(|block| Some(block.parse_x509().ok()?.issuer().as_raw().to_vec())))
}

fn certifies(pem: &str, key: &KeyPair) -> bool {
    let has_key = |block: Pem| {
        block.parse_x509().is_ok_and(|own| own.public_key().raw == key.subject_public_key_info())
    };
    Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok).any(has_key)
}

/// Writes all files before it renames one, because a running client needs a key and a certificate that match.
fn write_together(files: &[(&PathBuf, String)]) -> Outcome {
    let staged = |file: &Path| file.with_added_extension("new");
    for (file, text) in files {
        // The link hands the file's owner on to its replacement. A first run has no file yet.
        fs::hard_link(file, staged(file)).ok();
        write_private(&staged(file), text.as_bytes())?;
    }
    let _lock = lock_directory_of(&staged(files[0].0), File::try_lock);
    for (file, _) in files {
        fs::rename(staged(file), file).map_err(|error| Failure::from(error).at(file.display()))?;
    }
    Ok(File::open(parent_of(files[0].0))?.sync_all()?)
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

async fn sign(
    call: &Invocation,
    client: &Client,
    user: &str,
    key: &KeyPair,
    fresh_key: &KeyPair,
) -> Outcome<SignResponse> {
    let request = SignRequest {
        user: user.to_owned(),
        public_key: key.subject_public_key_info().into(),
        ttl_s: call.values.duration(TTL.name).as_secs(),
        fresh_public_key: fresh_key.subject_public_key_info().into(),
    };
    client.soon(client.certificates().sign(request)).await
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
