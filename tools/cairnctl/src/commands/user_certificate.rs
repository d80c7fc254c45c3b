// SPDX-License-Identifier: Apache-2.0
//! `user add --with-certificate`: a user, and the files with which a client is that user.
//!
//! Owns      these files.
//! Holds     1. the private key is made here, and only its public half is sent;
//!           2. a second run keeps the key and renews the certificate, so it also continues an interrupted one.
//! Never     grants a role, or changes a user that exists.

use super::Invocation;
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::{FlagSpec, FlagValues, duration, switch, text},
    json::Object,
    print::{self, OutputFormat},
};
use cairn_insight::{SignRequest, message};
use cairn_proto::{errors, etcdserverpb as pb};
use rcgen::{KeyPair, PublicKeyData as _};
use std::{
    fs::{self, DirBuilder},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

pub const WITH_CERTIFICATE: FlagSpec =
    switch("with-certificate", "Also write a key and a certificate; renew them for an existing user").own();
pub const DIR: FlagSpec = text("certificate-dir", "", "Where to write them (default NAME.certs)").own();
pub const TTL: FlagSpec = duration("certificate-ttl", "365d", "How long the certificate lasts").own();

pub fn is_wanted(values: &FlagValues) -> Outcome<bool> {
    let is_wanted = values.switch(WITH_CERTIFICATE.name);
    match [DIR.name, TTL.name].into_iter().find(|flag| values.is_set(flag) && !is_wanted) {
        Some(flag) => Err(Failure::arguments(format!("--{flag} needs --with-certificate"))),
        None => Ok(is_wanted),
    }
}

pub async fn add_user(call: &Invocation, client: &Client, user: pb::AuthUserAddRequest) -> Outcome {
    if !matches!(call.printer.format, OutputFormat::Simple | OutputFormat::Json) {
        return Err(call.printer.unsupported());
    }
    let (name, has_password) = (user.name.clone(), !user.password.is_empty());
    let dir = PathBuf::from(
        call.values.explicit(DIR.name).unwrap_or_else(|| format!("{}.certs", name.replace('/', "_"))),
    );
    let [authority_file, certificate_file, key_file] =
        ["ca.pem", "client.pem", "client.key"].map(|file| dir.join(file));
    let key = read(&key_file)?.map_or_else(KeyPair::generate, |pem| KeyPair::from_pem(&pem));
    let key = key.map_err(|error| Failure::error(error.to_string()).at(key_file.display()))?;
    let (public_key, ttl_s) =
        (key.subject_public_key_info().into(), call.values.duration(TTL.name).as_secs());
    let signed = client
        .soon(client.certificates().sign(message!(SignRequest { user: name.clone(), public_key, ttl_s })))
        .await?;
    if read(&authority_file)?.is_some_and(|old| old != signed.authority) {
        return Err(Failure::error(format!(
            "{} is of another cluster: name another --certificate-dir",
            authority_file.display()
        )));
    }
    let is_new = match client.with_long_timeout().soon(client.auth().user_add(user)).await {
        Err(error) if error.text == errors::USER_ALREADY_EXIST.text && !has_password => false,
        added => added.map(|_| true)?,
    };
    for (file, text) in [
        (&key_file, key.serialize_pem()),
        (&authority_file, signed.authority),
        (&certificate_file, signed.certificate),
    ] {
        write(&dir, file, &text).map_err(|error| Failure::from(error).at(file.display()))?;
    }
    print_result(call, client, &name, is_new, [authority_file, certificate_file, key_file])
}

fn print_result(
    call: &Invocation,
    client: &Client,
    name: &str,
    is_new: bool,
    files: [PathBuf; 3],
) -> Outcome {
    let [cacert, cert, key] = files.map(|file| file.display().to_string());
    let endpoints = Vec::from_iter(client.channel.endpoints().iter().map(ToString::to_string)).join(",");
    if call.printer.format == OutputFormat::Json {
        let fields =
            Object::new().optional("user", name).field("created", is_new).optional("endpoints", &endpoints);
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

/// Replaces a file durably and in one step. Only its owner may read it.
fn write(dir: &Path, file: &Path, text: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut new = tempfile::NamedTempFile::new_in(dir)?;
    new.write_all(text.as_bytes())?;
    new.as_file().sync_all()?;
    new.persist(file)?;
    std::fs::File::open(dir)?.sync_all()
}
