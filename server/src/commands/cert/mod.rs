// SPDX-License-Identifier: Apache-2.0
//! `cairn cert`: issues certificates for operators who have no CA.
//!
//! Holds     a failed command prints to standard error what failed, where, and what to do. Its exit code is 1, or 2 if
//!           the command line is wrong.
//! Never     contacts a member: a running member notices itself that its files have changed.

mod directory;
mod revoked;
mod secrets;

use cairn_common::syntax::parse_list;
use cairn_host::security::tls::load::TlsError;
use directory::{CertificateDir, CertificatePurpose, StoredCertificate, paths};
use rustls::pki_types::ServerName;
use secrets::{ReleaseSecrets, SecretsError};
use serde_json::json;
use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

const USAGE: &str = "\
Usage: cairn cert init   [--dir=certs] [--name=NAME] [--days=3650]
       cairn cert issue  server|peer|client NAME [--hosts=LIST] [--dir=certs] [--days=365]
       cairn cert renew  [--within=30] [--dir=certs] [--days=365]
       cairn cert revoke NAME... [--dir=certs]
       cairn cert secrets NAME --hosts=LIST --peer-hosts=LIST
                          [--client-hosts=LIST] [--days=365]

init    creates a CA: ca.pem, to distribute to members and clients, and the
        private key ca.key, which stays in the directory
issue   creates NAME.pem and NAME.key. server and peer need --hosts: the host
        names and IP addresses for the SANs, without ports. A client's NAME is
        its user name (--client-cert-auth). A certificate expires no later
        than its CA
renew   renews every certificate that expires within the given number of days,
        with the same name and SANs. Running members reload it automatically
revoke  adds the certificates with these names to the CRL, ca.crl, including
        those from before a renewal. A running member reads the CRL beside its
        ca.pem, and closes their connections. Copy ca.crl to each member that
        has a copy of ca.pem. A revoked name can be issued again
secrets runs in a pod of the Helm chart. It creates a CA in the Kubernetes
        secret NAME-ca, and keeps NAME-server, NAME-peer and NAME-root valid
--json  prints JSON lines instead of a table

Start a member with --cert-file=certs/NAME.pem --key-file=certs/NAME.key
--trusted-ca-file=certs/ca.pem. In a cluster, also pass a peer certificate with
--peer-cert-file, --peer-key-file and --peer-trusted-ca-file. The peer port
grants full access, so it rejects client-only certificates. To restrict it to
your members, issue all peer certificates with the same NAME, and set
--peer-cert-allowed-cn=NAME.
";

const OF_MEMBER: &str = "it belongs to a member of `cairn init`, which renews its own certificates, and admits only \
                         those that its cluster has signed: see `cairnctl certificate --help`";
const CUT: &str = "made: ends with its authority";

/// The result of a command.
#[derive(Debug)]
pub enum CertOutcome {
    /// The command succeeded, with this output.
    Done(String),
    /// The command failed, for this reason.
    Failed(String),
    Usage(String),
}

/// Runs the command. `arguments` are those after `cert`.
pub fn run(arguments: &[String]) -> CertOutcome {
    match CertOptions::read(arguments) {
        Ok(None) => CertOutcome::Done(USAGE.into()),
        Ok(Some(options)) => match execute(&options) {
            Ok(text) => CertOutcome::Done(text),
            Err(error) => CertOutcome::Failed(format!("cairn cert: {error}")),
        },
        Err(error) => CertOutcome::Usage(format!("cairn cert: {error}\n{USAGE}")),
    }
}

/// What is wrong with a command line.
#[derive(Debug, thiserror::Error)]
enum UsageError {
    #[error("--{0} needs a value")]
    MissingValue(String),
    #[error("--{flag} must be days from 1 to 36500, not {text:?}")]
    Days { flag: &'static str, text: String },
    #[error("a certificate is for a server, a peer or a client, not {0:?}")]
    Purpose(String),
    #[error("--hosts takes names and addresses, not {0:?}{advice}", advice = host_advice(.0))]
    Host(String),
    #[error("a {} needs --hosts: the names and addresses that callers use", .0.name())]
    MissingHosts(CertificatePurpose),
    #[error("{0:?} cannot be the name of a certificate and its files")]
    Name(String),
    #[error("revoke needs the names of certificates")]
    MissingNames,
    #[error("{0:?} is no command")]
    Command(String),
    #[error("--{0} is not a flag of this command")]
    Flag(String),
}

#[derive(Debug, thiserror::Error)]
enum CertError {
    #[error(transparent)]
    Files(#[from] TlsError),
    #[error(transparent)]
    Secrets(#[from] SecretsError),
}

enum CertCommand {
    Init { name: String },
    Issue { purpose: CertificatePurpose, name: String, hosts: Vec<String> },
    Renew { within: u32 },
    Revoke { names: Vec<String> },
    Secrets(ReleaseSecrets),
}

struct CertOptions {
    command: CertCommand,
    dir: PathBuf,
    days: u32,
    json: bool,
}

/// The arguments by their form, before they have a meaning.
#[derive(Default)]
struct CommandLine<'a> {
    words: Vec<&'a str>,
    /// The names and values that no command has taken yet.
    flags: Vec<(&'a str, &'a str)>,
}

impl<'a> CommandLine<'a> {
    /// Returns `None` at `--help`.
    fn split(arguments: &'a [String]) -> Result<Option<CommandLine<'a>>, UsageError> {
        let mut line = CommandLine::default();
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let Some(flag) = argument.strip_prefix("--") else {
                line.words.push(argument.as_str());
                continue;
            };
            match (flag, flag.split_once('=')) {
                ("help", _) => return Ok(None),
                ("json", _) => line.flags.push(("json", "")),
                (_, Some((name, value))) => line.flags.push((name, value)),
                (name, None) => {
                    let value = rest.next().ok_or_else(|| UsageError::MissingValue(name.into()))?;
                    line.flags.push((name, value.as_str()));
                }
            }
        }
        Ok(Some(line))
    }

    /// Removes a flag, and returns its last value.
    fn take(&mut self, name: &str) -> Option<String> {
        let at = self.flags.iter().rposition(|(known, _)| *known == name)?;
        let value = self.flags[at].1.to_owned();
        self.flags.retain(|(known, _)| *known != name);
        Some(value)
    }

    fn take_hosts(&mut self, flag: &str, purpose: CertificatePurpose) -> Result<Vec<String>, UsageError> {
        let hosts = parse_list(&self.take(flag).unwrap_or_default());
        if let Some(host) = hosts.iter().find(|host| !is_host(host)) {
            return Err(UsageError::Host(host.clone()));
        }
        if purpose != CertificatePurpose::Client && hosts.is_empty() {
            return Err(UsageError::MissingHosts(purpose));
        }
        Ok(hosts)
    }

    fn take_days(&mut self, flag: &'static str, default: u32) -> Result<u32, UsageError> {
        let Some(text) = self.take(flag) else { return Ok(default) };
        match text.strip_suffix('d').unwrap_or(&text).parse() {
            Ok(days @ 1..=36_500) => Ok(days),
            _ => Err(UsageError::Days { flag, text }),
        }
    }
}

impl CertOptions {
    /// Returns `None` if the arguments ask for help.
    fn read(arguments: &[String]) -> Result<Option<CertOptions>, UsageError> {
        let Some(mut line) = CommandLine::split(arguments)? else { return Ok(None) };
        let words = std::mem::take(&mut line.words);
        let has_files = words.first() != Some(&"secrets");
        let mut take_for_files = |flag| has_files.then(|| line.take(flag)).flatten();
        let dir = take_for_files("dir").unwrap_or_else(|| "certs".into()).into();
        let json = take_for_files("json").is_some();
        let (command, days) = match words.as_slice() {
            [] | ["help"] => return Ok(None),
            ["init"] => {
                let name = line.take("name").unwrap_or_else(|| "Cairn authority".into());
                (CertCommand::Init { name }, line.take_days("days", 3650)?)
            }
            ["issue", purpose, name] => {
                let purpose = purpose.parse().map_err(|_| UsageError::Purpose((*purpose).into()))?;
                let hosts = line.take_hosts("hosts", purpose)?;
                let command = CertCommand::Issue { purpose, name: checked_name(name)?, hosts };
                (command, line.take_days("days", 365)?)
            }
            ["renew"] => {
                let within = line.take_days("within", 30)?;
                (CertCommand::Renew { within }, line.take_days("days", 365)?)
            }
            ["revoke"] => return Err(UsageError::MissingNames),
            ["revoke", names @ ..] => {
                let names = names.iter().map(|name| checked_name(name)).collect::<Result<_, _>>()?;
                (CertCommand::Revoke { names }, 0)
            }
            ["secrets", name] => {
                let secrets = ReleaseSecrets {
                    name: checked_name(name)?,
                    server_hosts: line.take_hosts("hosts", CertificatePurpose::Server)?,
                    peer_hosts: line.take_hosts("peer-hosts", CertificatePurpose::Peer)?,
                    client_hosts: line.take_hosts("client-hosts", CertificatePurpose::Client)?,
                };
                (CertCommand::Secrets(secrets), line.take_days("days", 365)?)
            }
            other => return Err(UsageError::Command(other.join(" "))),
        };
        match line.flags.first() {
            Some((name, _)) => Err(UsageError::Flag((*name).into())),
            None => Ok(Some(CertOptions { command, dir, days, json })),
        }
    }
}

fn checked_name(name: &str) -> Result<String, UsageError> {
    let is_name = !name.is_empty() && name != "ca" && !name.contains(['/', '\0']);
    if is_name { Ok(name.to_owned()) } else { Err(UsageError::Name(name.to_owned())) }
}

/// Returns true if a caller can match this SAN: an address, a name, or `*.` and a name.
fn is_host(host: &str) -> bool {
    match host.strip_prefix("*.") {
        _ if host.ends_with('.') => false,
        Some(domain) => matches!(ServerName::try_from(domain), Ok(ServerName::DnsName(_))),
        None => ServerName::try_from(host).is_ok(),
    }
}

/// Names the host within a URL or an address with a port.
fn host_advice(text: &str) -> String {
    let uri = text.parse::<http::Uri>().ok();
    let host = uri.as_ref().and_then(http::Uri::host).map(|host| host.trim_matches(['[', ']', '.']));
    host.filter(|host| is_host(host)).map(|host| format!(": write {host}")).unwrap_or_default()
}

fn execute(options: &CertOptions) -> Result<String, CertError> {
    let CertOptions { command, dir, days, json } = options;
    if dir.join(cairn_host::security::pki::SETTINGS_FILE).exists() {
        if matches!(command, CertCommand::Renew { .. } | CertCommand::Revoke { .. }) {
            return Err(TlsError::Unusable(format!("{}: {OF_MEMBER}", dir.display())).into());
        }
        eprintln!("Warning: {}: {OF_MEMBER}", dir.display());
    }
    match command {
        CertCommand::Init { name } => {
            let certs = CertificateDir::init(dir, name, *days)?;
            print(dir, certs.list()?, |_| "made", *json)
        }
        CertCommand::Issue { purpose, name, hosts } => {
            let certs = CertificateDir::open(dir)?;
            certs.issue(name, *purpose, hosts, *days)?;
            let mut made = certs.list()?;
            made.retain(|found| found.name == *name);
            let done = |found: &StoredCertificate| if is_cut(&certs, found, *days) { CUT } else { "made" };
            print(dir, made, done, *json)
        }
        CertCommand::Renew { within } => {
            let certs = CertificateDir::open(dir)?;
            let mut fresh = Vec::new();
            for found in certs.list()? {
                let is_due = found.ours && !found.revoked && found.days() < i64::from(*within);
                if is_due
                    && !certs.limits(&found)
                    && let Some(purpose) = found.purpose
                {
                    certs.renew(&found, purpose, *days)?;
                    fresh.push(found.name);
                }
            }
            let done = |found: &StoredCertificate| match found {
                _ if fresh.contains(&found.name) && is_cut(&certs, found, *days) => CUT,
                _ if fresh.contains(&found.name) => "made anew",
                _ if found.revoked => "left: revoked",
                _ if found.name != "ca" && !found.ours => "left: of another authority",
                _ if found.days() < i64::from(*within) => "ends soon: cairn cert init in another directory",
                _ => "left",
            };
            print(dir, certs.list()?, done, *json)
        }
        CertCommand::Revoke { names } => {
            let mut certs = CertificateDir::open(dir)?;
            certs.revoke(names)?;
            let mut all = certs.list()?;
            all.retain(|found| names.contains(&found.name));
            eprintln!(
                "Note: a member that does not read {0} still accepts what is revoked there. Copy {0} beside its \
                 trusted CA file, with that file's name and the extension .crl, or over its --client-crl-file and \
                 --peer-crl-file.",
                dir.join(revoked::CRL_FILE).display()
            );
            print(dir, all, |_| "revoked", *json)
        }
        CertCommand::Secrets(secrets) => match secrets.keep_current(*days)? {},
    }
}

/// Returns true if the CA's expiry has made a new certificate's lifetime shorter than `days`.
fn is_cut(certs: &CertificateDir, found: &StoredCertificate, days: u32) -> bool {
    certs.limits(found) && found.days() < i64::from(days)
}

/// Prints a line for each certificate.
fn print(
    dir: &Path,
    all: Vec<StoredCertificate>,
    done: impl Fn(&StoredCertificate) -> &'static str,
    as_json: bool,
) -> Result<String, CertError> {
    let purpose = |found: &StoredCertificate| found.purpose.map_or("authority", CertificatePurpose::name);
    let mut out = String::new();
    if as_json {
        for found in &all {
            let (cert, key) = paths(dir, &found.name);
            let line = json!({
                "name": found.name, "for": purpose(found), "common_name": found.facts.common_name,
                "hosts": found.hosts(), "days": found.days(), "cert": cert.display().to_string(),
                "key": key.display().to_string(), "done": done(found),
            });
            out.push_str(&format!("{line}\n"));
        }
        return Ok(out);
    }
    let rows: Vec<[String; 5]> = std::iter::once(["FILE", "FOR", "DAYS", "DONE", "HOSTS"].map(str::to_owned))
        .chain(all.iter().map(|found| {
            let file = paths(dir, &found.name).0.display().to_string();
            let hosts = found.hosts().join(",");
            [file, purpose(found).into(), found.days().to_string(), done(found).into(), hosts]
        }))
        .collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or_default();
    for [file, purpose, days, done, hosts] in &rows {
        let line = format!(
            "{file:<0$}  {purpose:<1$}  {days:>2$}  {done:<3$}  {hosts}",
            width(0),
            width(1),
            width(2),
            width(3)
        );
        writeln!(out, "{}", line.trim_end()).expect("a string takes all");
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use std::{fs, os::unix::fs::PermissionsExt as _};

    fn cert(line: &str) -> CertOutcome {
        run(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    fn check(line: &str, dir: &Path, expected: Expect) {
        let CertOutcome::Done(text) = cert(&format!("{line} --dir={}", dir.display())) else {
            panic!("{line} is not done")
        };
        // The width of the columns depends on the path of the directory.
        let text = text.replace(&dir.display().to_string(), "certs");
        let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n");
        expected.assert_eq(&lines.collect::<String>());
    }

    #[test]
    fn an_authority_issues_and_rotates() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().join("certs");
        check(
            "init",
            &dir,
            expect![[r#"
                FILE FOR DAYS DONE HOSTS
                certs/ca.pem authority 3650 made
            "#]],
        );
        check(
            "issue server m1 --hosts=localhost,127.0.0.1 --days=10",
            &dir,
            expect![[r#"
                FILE FOR DAYS DONE HOSTS
                certs/m1.pem server 10 made localhost,127.0.0.1
            "#]],
        );
        check(
            "issue client alice",
            &dir,
            expect![[r#"
                FILE FOR DAYS DONE HOSTS
                certs/alice.pem client 365 made
            "#]],
        );
        let before = fs::read(dir.join("m1.pem")).expect("there");
        check(
            "renew",
            &dir,
            expect![[r#"
                FILE FOR DAYS DONE HOSTS
                certs/alice.pem client 365 left
                certs/m1.pem server 365 made anew localhost,127.0.0.1
                certs/ca.pem authority 3650 left
            "#]],
        );
        assert_ne!(fs::read(dir.join("m1.pem")).expect("there"), before);
        for name in ["ca", "m1", "alice"] {
            let mode = fs::metadata(dir.join(format!("{name}.key"))).expect("there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        assert_eq!(fs::metadata(&dir).expect("there").permissions().mode() & 0o777, 0o700);
        let CertOutcome::Done(lines) = cert(&format!("renew --json --dir={}", dir.display())) else {
            panic!("renewd")
        };
        let first: serde_json::Value =
            serde_json::from_str(lines.lines().next().expect("a line")).expect("JSON");
        assert_eq!((&first["name"], &first["done"]), (&"alice".into(), &"left".into()));
    }

    /// Counts the revoked certificates in a directory's CRL, which `--client-crl-file` reads.
    fn revoked(dir: &Path) -> usize {
        cairn_tls::x509::revoked(&fs::read(dir.join("ca.crl")).expect("there")).expect("a list").len()
    }

    #[test]
    fn what_is_revoked_is_in_the_list_with_those_that_were_rotated_and_is_issued_anew() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().join("certs");
        let done = |line: &str| match cert(&format!("{line} --dir={}", dir.display())) {
            CertOutcome::Done(text) => text,
            other => panic!("{line}: {other:?}"),
        };
        done("init");
        assert_eq!(revoked(&dir), 0, "members can be started with it");
        for name in ["alice", "bob", "carol"] {
            done(&format!("issue client {name} --days=10"));
        }
        done("renew");
        check(
            "revoke alice bob",
            &dir,
            expect![[r#"
                FILE FOR DAYS DONE HOSTS
                certs/alice.pem client 365 revoked
                certs/bob.pem client 365 revoked
            "#]],
        );
        assert_eq!(revoked(&dir), 4, "two of each");
        assert!(done("renew --within=400").contains("left: revoked"));
        done("issue client alice");
        assert_eq!(revoked(&dir), 4);
        done("revoke alice");
        assert_eq!(revoked(&dir), 5, "what was revoked stays so");
        assert!(done("renew --within=400 --json").contains("\"name\":\"carol\""));
    }

    #[test]
    fn no_key_is_written_where_others_may_change_files() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().display().to_string();
        let open =
            |mode| fs::set_permissions(home.path(), fs::Permissions::from_mode(mode)).expect("changed");
        for (mode, line, is_done) in [
            (0o777, "init", false),
            (0o775, "init", false),
            (0o755, "init", true),
            // A directory that its group can change still works if it already has an authority.
            (0o775, "issue client alice", true),
            (0o777, "issue client bob", false),
            (0o1777, "renew", false),
        ] {
            open(mode);
            let outcome = cert(&format!("{line} --dir={dir}"));
            assert_eq!(matches!(outcome, CertOutcome::Done(_)), is_done, "{mode:o} {line}: {outcome:?}");
        }
    }

    #[test]
    fn an_authority_that_an_editor_saved_issues_as_before() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().display().to_string();
        assert!(matches!(cert(&format!("init --dir={dir}")), CertOutcome::Done(_)));
        let read = |name: &str| fs::read_to_string(home.path().join(name)).expect("there");
        fs::write(home.path().join("ca.pem"), format!("\u{feff}{}", read("ca.pem"))).expect("written");
        let key = format!("\u{feff}{}", read("ca.key"));
        let key: Vec<u8> = key.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(home.path().join("ca.key"), key).expect("written");
        assert!(matches!(cert(&format!("issue client alice --dir={dir}")), CertOutcome::Done(_)));
    }

    #[test]
    fn nothing_is_written_over_and_what_is_wrong_is_said() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().display().to_string();
        let failed = |line: &str| match cert(&format!("{line} --dir={dir}")) {
            CertOutcome::Failed(error) => error,
            other => panic!("{line}: {other:?}"),
        };
        assert!(failed("issue client alice").contains("ca.pem: No such file"));
        assert!(matches!(cert(&format!("init --dir={dir}")), CertOutcome::Done(_)));
        assert!(failed("init").contains("ca.pem already exists and was not changed"));
        assert!(matches!(cert(&format!("issue client alice --dir={dir}")), CertOutcome::Done(_)));
        assert!(failed("issue server alice --hosts=a").contains("alice.pem already exists"));
        assert!(failed("revoke alice bob").contains("bob.pem: No such file"));
        assert_eq!(revoked(home.path()), 0, "all or none");
        for (line, error) in [
            ("frob", "\"frob\" is no command"),
            ("rotate", "\"rotate\" is no command"),
            ("issue", "\"issue\" is no command"),
            ("issue gateway x", "not \"gateway\""),
            ("issue server x", "a server needs --hosts"),
            ("issue client ca", "\"ca\" cannot be the name"),
            ("issue client a/b", "\"a/b\" cannot be the name"),
            ("init --days=0", "--days must be days from 1 to 36500, not \"0\""),
            ("init --hosts=a", "--hosts is not a flag of this command"),
            ("init --days", "--days needs a value"),
            ("revoke", "revoke needs the names"),
            ("revoke ca", "\"ca\" cannot be the name"),
        ] {
            match cert(line) {
                CertOutcome::Usage(text) => assert!(text.contains(error), "{line}: {text}"),
                other => panic!("{line}: {other:?}"),
            }
        }
        for line in ["", "help", "renew --help"] {
            assert!(matches!(cert(line), CertOutcome::Done(text) if text == USAGE), "{line}");
        }
    }
}
