// SPDX-License-Identifier: Apache-2.0
//! `cairn dev`: a temporary cluster on the loopback interface, for testing.
//!
//! Owns      its members, their ports and their directory.
//! Holds     the members end with this process, even if it is killed.
//! Never     restarts a member: the user may have killed it to see what happens.

use super::{
    cluster::{ClusterClient, RETRY_PAUSE},
    error::SetupError,
    flags::DEV_MEMBER_COMMAND,
    service::log_tail,
};
use cairn_host::process::signals;
use cairn_member::peer::transport::dialer::PeerDialer;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use serde_json::json;
use std::{
    fs::File,
    io,
    net::{Ipv4Addr, TcpListener},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
};
use tokio::sync::Notify;

struct DevMember {
    name: String,
    url: String,
    log: PathBuf,
    process: Child,
}

impl Drop for DevMember {
    fn drop(&mut self) {
        // It fails only for a process that has ended.
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

pub(super) async fn run(count: usize, is_json: bool) -> Result<(), SetupError> {
    let signalled = signals::install().map_err(SetupError::io("handle signals"))?;
    let hung_up = Arc::new(Notify::new());
    let notify = hung_up.clone();
    signals::on_hangup(move || notify.notify_one()).map_err(SetupError::io("handle signals"))?;
    let dir = tempfile::Builder::new()
        .prefix("cairn-dev-")
        .tempdir()
        .map_err(SetupError::io("make a directory in TMPDIR"))?;
    let mut members = spawn(dir.path(), count).map_err(SetupError::io("start a member"))?;
    let serve = async {
        wait_until_ready(&mut members).await?;
        print(&members, dir.path(), is_json);
        std::future::pending::<Result<(), SetupError>>().await
    };
    tokio::select! {
        failed = serve => return failed,
        _ = signalled => {}
        () = hung_up.notified() => {}
    }
    drop(members);
    dir.close().map_err(SetupError::io("remove the cluster's directory"))
}

fn spawn(dir: &Path, count: usize) -> io::Result<Vec<DevMember>> {
    let sockets = (0..2 * count)
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .collect::<io::Result<Vec<_>>>()?;
    let urls = sockets
        .into_iter()
        .map(|socket| Ok(format!("http://{}", socket.local_addr()?)))
        .collect::<io::Result<Vec<_>>>()?;
    let names = Vec::from_iter((1..=count).map(|number| format!("m{number}")));
    let (client_urls, peer_urls) = urls.split_at(count);
    let cluster =
        Vec::from_iter(names.iter().zip(peer_urls).map(|(name, url)| format!("{name}={url}"))).join(",");
    let spawn = |((name, url), peer_url): ((String, &String), &String)| {
        let log = dir.join(format!("{name}.log"));
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            DEV_MEMBER_COMMAND,
            &std::process::id().to_string(),
            "--",
            "--enable-console",
            "--name",
            &name,
        ]);
        command.args([
            "--listen-client-urls",
            url,
            "--advertise-client-urls",
            url,
            "--initial-cluster",
            &cluster,
        ]);
        command.args(["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]);
        // A variable such as ETCD_DATA_DIR is meant for a real member.
        command.env_clear().current_dir(dir).process_group(0).stdin(Stdio::null()).stdout(Stdio::null());
        Ok(DevMember { process: command.stderr(File::create(&log)?).spawn()?, name, url: url.clone(), log })
    };
    names.into_iter().zip(client_urls).zip(peer_urls).map(spawn).collect()
}

/// Turns this process into a member that ends with `parent`. Returns only if that fails.
pub(crate) fn become_member(parent: i32, arguments: &[String]) -> SetupError {
    let execute = || -> io::Result<io::Error> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if Pid::as_raw(getppid()) != parent {
            return Ok(io::Error::other("`cairn dev` has ended"));
        }
        Ok(Command::new(std::env::current_exe()?).args(arguments).exec())
    };
    SetupError::io("start a member")(execute().unwrap_or_else(|error| error))
}

async fn wait_until_ready(members: &mut [DevMember]) -> Result<(), SetupError> {
    for url in Vec::from_iter(members.iter().map(|member| member.url.clone())) {
        let client = ClusterClient::new(&[url], PeerDialer::default());
        while client.status().await.is_none() {
            for member in &mut *members {
                if member.process.try_wait().is_ok_and(|status| status.is_some()) {
                    return Err(SetupError::Ended(log_tail(&member.log)));
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    Ok(())
}

fn print(members: &[DevMember], dir: &Path, is_json: bool) {
    let endpoints =
        Vec::from_iter(members.iter().map(|member| member.url.trim_start_matches("http://"))).join(",");
    let console = format!("{}/console", members[0].url);
    if is_json {
        let members = members
            .iter()
            .map(|member| json!({"name": member.name, "url": member.url, "pid": member.process.id()}));
        let members = Vec::from_iter(members);
        let dir = dir.display().to_string();
        return println!(
            "{}",
            json!({"endpoints": endpoints, "console": console, "dir": dir, "members": members})
        );
    }
    println!("MEMBER  {:22}  PROCESS", "URL");
    members
        .iter()
        .for_each(|member| println!("{:6}  {:22}  {}", member.name, member.url, member.process.id()));
    println!("\nConsole        {console}\nData and logs  {}", dir.display());
    println!(
        "\nIt has no TLS and no passwords. In another terminal:\n\n  export ETCDCTL_ENDPOINTS={endpoints}\n  cairnctl status"
    );
    println!("\nCtrl-C ends the cluster and removes its data.");
}
