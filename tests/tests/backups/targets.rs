// SPDX-License-Identifier: Apache-2.0
//! Targets that are shared, full, strict or hostile.
//!
//! Owns      the rules of other S3 servers, and the entries that other programs leave in a directory.
//! Holds     each S3 client has an endpoint on the loopback, and credentials.
//! Never     needs a slow link: `slow_link` does.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cairn_tests::server::{Program, Server};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{ServerConfig, crypto::aws_lc_rs, pki_types::PrivateKeyDer};

use super::s3::{self, S3Server, TARGET};
use super::s3_proxy::{self, Treatment};
use super::{Cairnctl, files, read, until};

#[tokio::test]
async fn a_shared_directory_gets_private_files_and_its_other_entries_are_named() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let target = tool.path("b");
    fs::create_dir_all(target.join("lost+found")).expect("it is ours");
    fs::write(target.join(OsStr::from_bytes(b"caf\xe9")), "").expect("it is ours");
    // Nobody can enter this one, not even root.
    std::os::unix::fs::symlink("loop", target.join("loop")).expect("it is ours");
    tool.start_backup("b", "").await.stop();

    assert!(tool.ok("backup list b").await.contains("No backup has written 3 objects"));
    tool.ok("backup verify b").await;
    let objects = Vec::from_iter(files(&target).into_iter().filter(|path| path.parent() != Some(&target)));
    assert!(objects.len() >= 3);
    for object in objects {
        for path in object.ancestors().take_while(|path| **path != target) {
            let mode = fs::metadata(path).expect("it is there").permissions().mode();
            assert_eq!(mode & 0o077, 0, "{}", path.display());
        }
    }
}

#[tokio::test]
async fn snapshots_beside_a_continuous_backup_are_compared_with_it_and_verified() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    tool.ok("backup b").await;
    tool.put("k old").await;
    tool.start_backup("b", "").await.stop();
    assert_eq!(tool.run("restore b --data-dir=unrivalled").await.err, "");

    tool.put("k new").await;
    tool.ok("backup b").await;
    let list = tool.json("backup list b").await;
    let line = list["lines"][0]["line"].as_str().expect("an id");
    let [newer, older] = [0, 1].map(|n| list["snapshots"][n]["name"].as_str().expect("a name"));
    for command in ["restore b --data-dir=new", "snapshot restore b --data-dir=new", "restore b --snapshot=s"]
    {
        let refused = tool.run(command).await;
        assert!(refused.code != 0 && refused.err.contains(newer), "{command}: {}", refused.err);
    }
    tool.run(&format!("restore b --data-dir=new --line={line}")).await.fails(1, &[newer]);
    assert!(tool.ok("restore b --data-dir=new --accept-loss=other-snapshot").await.contains(newer));

    tool.start_backup("b", "").await.stop();
    tool.ok("backup verify b").await;
    let older_file = tool.path("b").join(older);
    let mut bytes = fs::read(&older_file).expect("it is there");
    *bytes.last_mut().expect("it ends with its checksum") ^= 1;
    fs::write(older_file, bytes).expect("it is ours");
    tool.run("backup verify b").await.fails(7, &[older]);
    fs::remove_dir_all(tool.path("b").join(line)).expect("it is ours");
    tool.run("backup verify b").await.fails(7, &[older]);
    tool.run(&format!("backup verify b/{older}")).await.fails(7, &[older]);
}

#[tokio::test]
async fn no_restore_passes_over_a_snapshot_with_another_name_or_of_another_cluster() {
    let members = [Server::start(Program::cairn()).await, Server::start(Program::cairn()).await];
    let mut tool = Cairnctl::new([&members[0]]);
    tool.start_backup("b", "").await.stop();
    tool.ok("backup scheduled").await;
    tool.put("k new").await;
    for dir in ["b", "scheduled"] {
        tool.ok(&format!("snapshot save {dir}/last.db")).await;
    }
    tool.run("restore b --data-dir=new").await.fails(1, &["has revision 2", "b/last.db"]);
    tool.run("restore scheduled --data-dir=new").await.fails(1, &["last.db was not compared"]);

    fs::remove_file(tool.path("b/last.db")).expect("it is ours");
    tool.aim_at([&members[1]]);
    tool.ok("backup b").await;
    tool.run("restore b --data-dir=new").await.fails(1, &["is of another cluster"]);
}

#[tokio::test]
async fn verify_takes_the_snapshots_of_its_cluster_and_fails_if_their_schedule_has_stopped() {
    let member = Server::start(Program::cairn()).await;
    let mut tool = Cairnctl::new([&member]);
    tool.ok("backup b").await;
    let (restored, _) = tool.restore("b", "").await;
    tool.aim_at([&restored]);
    tool.put("k saved").await;
    let saved = tool.json("backup b").await["file"].as_str().expect("a file").to_owned();
    assert!(tool.ok("backup verify b").await.contains("as in the cluster"));
    tool.run("backup verify b --offline").await.fails(128, &["several clusters"]);

    tool.put("k later").await;
    tool.run("backup verify b").await.fails(8, &["lacks the writes after", "no running schedule"]);
    assert_eq!(tool.json(&format!("backup verify {saved}")).await["missing_revisions"], 1);
    // With this predecessor, the next snapshot is due only in years.
    let time_at = saved.find('T').expect("the name has a time");
    let earlier = format!("{}20200101{}", &saved[..time_at - "20200101".len()], &saved[time_at..]);
    fs::copy(tool.path(&saved), tool.path(&earlier)).expect("it is ours");
    assert_eq!(tool.json("backup verify b").await["missing_revisions"], 1);
}

#[tokio::test]
async fn a_huge_file_in_the_place_of_an_object_is_named_and_not_read() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    tool.start_backup("b", "").await.stop();
    let part = files(&tool.path("b")).into_iter().find(|path| path.ends_with("000001.part")).expect("a part");
    fs::File::create(part).and_then(|file| file.set_len(64 << 30)).expect("a sparse file");
    let refused = tool.output(&["prlimit", "--data=1073741824"], "restore b --data-dir=new").await;
    refused.fails(7, &["000001.part is foreign"]);
}

/// Refuses what some S3 servers refuse, and each upload while the bucket is full.
fn treat_strictly(head: &str, is_full: &AtomicBool) -> Treatment {
    if head.starts_with("delete ") {
        is_full.store(false, Relaxed);
    }
    if head.contains("\nif-none-match:") || head.starts_with("post ") {
        Treatment::Refuse(501, "NotImplemented", "A header or a call that you used is not implemented")
    } else if head.starts_with("put ") && !head.contains("\nx-amz-checksum-") {
        Treatment::Refuse(
            400,
            "InvalidRequest",
            "Content-MD5 OR x-amz-checksum- HTTP header is required with Object Lock",
        )
    } else if head.starts_with("put ") && is_full.load(Relaxed) {
        Treatment::Refuse(403, "QuotaExceeded", "The bucket is full")
    } else {
        Treatment::Pass
    }
}

#[tokio::test]
async fn a_full_bucket_with_object_lock_and_without_bulk_or_conditional_calls_is_thinned() {
    let Some(s3) = S3Server::start().await else { return };
    let member = Server::start(Program::cairn()).await;
    let mut tool = Cairnctl::new([&member]);
    let is_full = Arc::new(AtomicBool::new(false));
    let is_full_too = is_full.clone();
    tool.variables =
        s3::variables(s3_proxy::start(s3.port, move |head| treat_strictly(head, &is_full_too)).await);
    let backup = tool.start_backup(TARGET, "--interval=50ms --base-every=200ms").await;
    let has_bases = async || (read(&backup.log).matches("saved a base").count() >= 5).then_some(());
    until(has_bases, || read(&backup.log)).await;
    backup.stop();

    is_full.store(true, Relaxed);
    tool.put("k after").await;
    let backup = tool.start_backup(TARGET, "--keep-for=1ms --keep=1").await;
    // The first deletion makes space, so the change may be saved before the last one.
    backup.wait_for("removed").await;
    let log = read(&backup.log);
    assert!(log.contains("QuotaExceeded"), "{log}");
    tool.ok(&format!("backup verify {TARGET}")).await;
}

/// Serves TLS before a port, with a certificate as `openssl req -x509` makes it. Returns the port and the certificate.
async fn serve_self_signed(server_port: u16) -> (u16, String) {
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().expect("a key");
    let certificate = params.self_signed(&key).expect("a certificate");
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
    let acceptor = TlsAcceptor::from(Arc::new(config.expect("the key fits")));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("the loopback has ports");
    let port = listener.local_addr().expect("it is bound").port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let accepting = acceptor.accept(client);
            tokio::spawn(async move {
                let mut server = TcpStream::connect(("127.0.0.1", server_port)).await?;
                tokio::io::copy_bidirectional(&mut accepting.await?, &mut server).await
            });
        }
    });
    (port, certificate.pem())
}

#[tokio::test]
async fn a_profile_of_aws_names_the_keys_the_server_and_its_own_certificate() {
    let Some(s3) = S3Server::start().await else { return };
    let member = Server::start(Program::cairn()).await;
    let mut tool = Cairnctl::new([&member]);
    let (port, certificate) = serve_self_signed(s3.port).await;
    let config = format!("[profile b]\nendpoint_url = https://127.0.0.1:{port}\nca_bundle = server.pem\n");
    let keys =
        format!("[b]\naws_access_key_id = {}\naws_secret_access_key = {}\n", s3::ACCESS_KEY, s3::SECRET_KEY);
    for (name, text) in [("config", config), ("keys", keys), ("server.pem", certificate)] {
        fs::write(tool.path(name), text).expect("it is ours");
    }
    let variables = [
        ("AWS_PROFILE", "b"),
        ("AWS_CONFIG_FILE", "config"),
        ("AWS_SHARED_CREDENTIALS_FILE", "keys"),
        // Even a build that ignored the profile would ask only the loopback.
        ("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1"),
    ];
    tool.variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let without_choice = format!("backup {TARGET} --continuous");
    tool.run(&without_choice).await.fails(128, &["in the clear", "--recipient", "--unencrypted"]);
    tool.start_backup(TARGET, "").await.stop();
    tool.spawn(&without_choice, "existing.log").wait_for("continuing the base").await;
    tool.ok(&format!("backup verify {TARGET}")).await;

    tool.variables.push(("AWS_ENDPOINT_URL".to_owned(), format!("127.0.0.1:{port}")));
    tool.run(&format!("backup list {TARGET}")).await.fails(128, &["AWS_ENDPOINT_URL", "write a URL"]);
}
