// SPDX-License-Identifier: Apache-2.0
//! Tries what a release ships as its users do: the command line under etcd's names, the package, the image, the
//! manifests and the alerts.
//!
//! Owns      the files and tools that the programs of `tests/shipped` get.
//! Holds     each program runs in namespaces of its own. So it uses the default ports, and leaves no process or mount.
//! Never     builds in the profile `dist`: it packs the programs under test.

mod failover;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use cairn_tests::process::bounded_command;
use cairn_tests::volume::{FileSystem, Volume};
use cairn_tests::{scale, tools};
use tempfile::tempdir;

const APART: [&str; 6] = ["--net", "--pid", "--mount", "--fork", "--kill-child", "--mount-proc"];
const LIMIT_S: u32 = 1200;

fn must(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{command:?}:\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Counts the calling test as skipped unless a shell in new namespaces may run `line`.
fn allowed(line: &str, what: &str) -> bool {
    let probe = Command::new("unshare").args(APART).args(["sh", "-ec", line]).output();
    let probe = probe.expect("the base system has unshare");
    if !probe.status.success() {
        tools::denied(what, String::from_utf8_lossy(&probe.stderr).trim());
    }
    probe.status.success()
}

/// Counts the calling test as skipped unless `probe` finds these packages of Debian.
fn has_packages(probe: &str, packages: &str) -> bool {
    let found = Command::new("sh").args(["-ec", probe]).output().is_ok_and(|done| done.status.success());
    if !found {
        tools::skip(&format!("it needs Debian's {packages}"));
    }
    found
}

pub(crate) fn runs() -> bool {
    allowed("ip link set lo up", "namespaces") && has_packages("test -x /usr/bin/python3", "python3")
}

pub(crate) fn check(program: &str, arguments: &[&Path]) {
    output_of(program, arguments);
}

fn output_of(program: &str, arguments: &[&Path]) -> String {
    output_within(LIMIT_S, program, arguments)
}

fn output_within(limit_s: u32, program: &str, arguments: &[&Path]) -> String {
    let dir = tempdir().expect("a directory");
    let program = xtask::root().join("tests/shipped").join(program);
    let mut command = bounded_command(limit_s);
    command.arg("unshare").args(APART).args(["/usr/bin/python3", "-uB"]);
    must(command.arg(program).args(arguments).current_dir(&dir))
}

// rule: GF-6, GF-8, UT-4, UT-5, UT-9
#[test]
fn under_etcds_names_cairnctl_waits_resumes_mirrors_and_works_on_files() {
    if runs() {
        check("commands.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn every_command_in_every_format_equals_that_of_etcds_tools() {
    let Some(etcd) = runs().then(tools::etcd_3_7).flatten() else { return };
    let Some(theirs) = tools::etcd_3_7_tools() else { return };
    check("compare.py", &[&tools::cairn(), &tools::cairnctl(), &etcd, &theirs]);
}

/// Returns the archive of a fresh Debian with systemd, or `None` after counting a skip.
fn debian() -> Option<PathBuf> {
    let probe = "mount -t cgroup2 none /mnt; rmdir $(mktemp -dp /mnt$(sed -n s/^0:://p /proc/self/cgroup))";
    let programs = "type dpkg-shlibdeps; type pgrep; test -x /usr/bin/python3";
    if !allowed(probe, "the namespaces and the control group that systemd needs")
        || !has_packages(programs, "dpkg-dev, procps and python3")
    {
        return None;
    }
    tools::fixture("cargo-deb")?;
    tools::fixture("debian")
}

/// The package of the programs under test. Making it takes ten seconds, so the tests share it.
static PACKAGE: LazyLock<PathBuf> = LazyLock::new(|| {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("package");
    if dir.exists() {
        std::fs::remove_dir_all(&dir).expect("an earlier run made it");
    }
    tools::release(&dir).debian(1).expect("the package is made")
});

/// Returns a fixture that the calling test's row in `tests/full.tsv` asks for.
fn fixture_of_row(name: &str) -> PathBuf {
    xtask::setup::fixture_path(name).unwrap_or_else(|error| panic!("{error}"))
}

fn kubernetes() -> PathBuf {
    fixture_of_row("kubernetes")
}

#[test]
fn three_debians_become_a_secure_cluster_with_one_command_each() {
    let Some((debian, etcd)) = debian().zip(tools::etcd()) else { return };
    let apiserver = scale::is_full().then(|| kubernetes().join("kube-apiserver"));
    let arguments = [&debian, &*PACKAGE, &etcd.etcdctl].into_iter().chain(&apiserver);
    check("three_debians.py", &Vec::from_iter(arguments.map(PathBuf::as_path)));
}

#[test]
fn machines_join_through_kills_and_bad_tokens_change_nothing() {
    if runs() {
        check("joining.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

#[test]
fn listed_members_serve_through_silent_slow_and_dead_dns_servers() {
    if runs() {
        check("dns_faults.py", &[&tools::cairn(), scale::count(4, 60).to_string().as_ref()]);
    }
}

#[test]
fn certificates_renew_themselves_under_load_without_the_first_machine() {
    if runs() && has_packages("type openssl", "openssl") {
        check(
            "renewing.py",
            &[&tools::cairn(), &tools::cairnctl(), scale::count(8, 60).to_string().as_ref()],
        );
    }
}

#[test]
fn settings_addresses_and_clocks_of_a_cluster_can_change() {
    if runs() && has_packages("type faketime", "faketime") {
        check("changing.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

#[test]
fn certificates_and_tokens_can_be_listed_and_revoked() {
    if runs() && has_packages("type openssl; type strace", "openssl and strace") {
        check("revoking.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

// rule: AU-32
#[test]
fn in_a_cluster_of_init_a_certificate_is_the_user_of_a_json_client() {
    if runs() && has_packages("type curl; type openssl", "curl and openssl") {
        check("json_clients.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn patroni_keeps_its_primary_through_a_rolling_restart_and_a_certificate_renewal() {
    if runs() && has_packages("test -d /usr/lib/postgresql; type openssl", "postgresql and openssl") {
        check("keeping_primary.py", &[&tools::cairn(), &tools::cairnctl(), &fixture_of_row("patroni")]);
    }
}

#[test]
fn clients_keep_working_through_a_new_authority_and_the_loss_of_all_machines() {
    let Some(etcd) = runs().then(tools::etcd).flatten() else { return };
    let dir = tempdir().expect("a directory");
    let key = dir.path().join("age.key");
    let mut arguments =
        vec![tools::cairn(), tools::cairnctl(), etcd.etcdctl, tools::new_age_key(&key).into(), key];
    if scale::is_full() {
        arguments.push(kubernetes().join("kube-apiserver"));
        arguments.push(must(Command::new("sh").args(["-c", "command -v weed"])).trim().into());
    }
    check("outliving.py", &Vec::from_iter(arguments.iter().map(PathBuf::as_path)));
}

#[test]
fn a_ca_rotation_can_be_aborted_in_each_phase_and_its_ca_never_returns() {
    if runs() {
        let dir = tempdir().expect("a directory");
        let key = dir.path().join("age.key");
        let recipient = tools::new_age_key(&key);
        check("aborting.py", &[&tools::cairn(), &tools::cairnctl(), recipient.as_ref(), &key]);
    }
}

#[test]
fn an_outdated_source_or_token_starts_no_second_cluster_and_revives_no_key() {
    if runs() {
        check("outdated_sources.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

#[test]
fn init_leaves_no_blank_store_and_no_test_password_of_an_open_member() {
    if runs() {
        check("securing.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

#[test]
fn a_restore_never_guesses_and_its_trust_never_goes_back_in_time() {
    if runs() {
        let dir = tempdir().expect("a directory");
        let key = dir.path().join("age.key");
        let recipient = tools::new_age_key(&key);
        check("recovering.py", &[&tools::cairn(), &tools::cairnctl(), recipient.as_ref(), &key]);
    }
}

/// It leaves the objects in `target/kubernetes-objects.pb`, for `cairn-bench kubernetes --samples`.
#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn the_objects_of_a_real_control_plane_take_under_a_third_of_their_size() {
    let Some(etcd) = runs().then(tools::etcd_3_7).flatten() else { return };
    let Some(released) = tools::fixture("last-release") else { return };
    let samples = tools::target().join("kubernetes-objects.pb");
    check(
        "objects.py",
        &[&tools::cairn(), &tools::cairnctl(), &tools::engine(), &etcd, &released, &kubernetes(), &samples],
    );
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn no_file_has_an_erased_secret_of_kubernetes() {
    if runs() {
        check("erasing.py", &[&tools::cairn(), &tools::cairnctl(), &tools::engine(), &kubernetes()]);
    }
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn kube_apiserver_runs_on_through_a_restore_and_a_lost_quorum() {
    if runs() {
        let apiserver = kubernetes().join("kube-apiserver");
        check("restoring_kubernetes.py", &[&tools::cairn(), &tools::cairnctl(), &apiserver]);
    }
}

#[test]
fn an_etcd_with_users_moves_into_a_cluster_of_init() {
    if let Some(etcd) = runs().then(tools::etcd).flatten() {
        check("arriving.py", &[&tools::cairn(), &tools::cairnctl(), &etcd.etcd]);
    }
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn a_cluster_of_the_first_init_gains_settings_and_revocation_by_an_upgrade() {
    let Some(first) = runs().then(|| tools::fixture("first-init")).flatten() else { return };
    let Some(last) = tools::fixture("last-release") else { return };
    check("upgrading.py", &[&tools::cairn(), &tools::cairnctl(), &first, &last]);
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn clusters_and_backups_of_earlier_releases_gain_the_rules_of_recovery() {
    let Some(first) = runs().then(|| tools::fixture("first-init")).flatten() else { return };
    let Some(second) = tools::fixture("release-0.3") else { return };
    let Some(last) = tools::fixture("last-release") else { return };
    let dir = tempdir().expect("a directory");
    let key = dir.path().join("age.key");
    let recipient = tools::new_age_key(&key);
    let releases = [&first, second.parent().expect("a program is in a directory")];
    scale::in_lanes(2, releases.len(), async |number| {
        let programs = [tools::cairn(), tools::cairnctl()];
        check(
            "upgrading_recovery.py",
            &[&programs[0], &programs[1], releases[number], &last, recipient.as_ref(), &key],
        );
    });
}

#[test]
fn each_check_on_the_tired_operator_can_fail() {
    if runs() {
        check("tired_controls.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

/// Each this many consecutive lives of 20 steps have every pair of procedures.
const LIVES_WITH_ALL_PAIRS: usize = 14;

#[test]
fn a_cluster_lives_through_a_sequence_of_procedures() {
    let Some((debian, etcd)) = debian().zip(tools::etcd()) else { return };
    if !has_packages("type xfs_io faketime tc", "xfsprogs, faketime and iproute2")
        || Volume::format(FileSystem::Ext4, 32).is_none()
    {
        return;
    }
    let dir = tempdir().expect("a directory");
    let key = dir.path().join("age.key");
    let recipient = tools::new_age_key(&key);
    let lives =
        std::env::var("CAIRN_LIVES").map_or(scale::count(2, 70), |text| text.parse().expect("a number"));
    let first_seed = scale::seed();
    let live = async |number: usize| {
        let seed = (first_seed + number as u64).to_string();
        let length = if scale::is_full() { "20" } else { "half" };
        output_of(
            "life.py",
            &[&debian, &PACKAGE, &etcd.etcd, recipient.as_ref(), &key, seed.as_ref(), length.as_ref()],
        )
    };
    let transcripts = scale::in_lanes(3, lives, live);
    print_events(&transcripts);
    let missing = print_pairs(&transcripts);
    assert!(
        missing == 0 || lives < LIVES_WITH_ALL_PAIRS || !scale::is_full(),
        "{missing} pairs did not occur"
    );
}

/// Prints how often the lives have reached each mistake and each of its outcomes.
fn print_events(transcripts: &[String]) {
    let mut events = BTreeMap::<&str, usize>::new();
    for event in transcripts.iter().flat_map(|text| text.lines()).filter_map(|line| line.strip_prefix("  * "))
    {
        *events.entry(event).or_default() += 1;
    }
    for (event, count) in events {
        println!("{count:5} times {event}");
    }
}

/// Prints how often the procedure of each column has followed that of each row. Returns how many pairs are missing.
fn print_pairs(transcripts: &[String]) -> usize {
    let mut pairs = BTreeMap::<&str, BTreeMap<&str, usize>>::new();
    for transcript in transcripts {
        let steps = transcript.lines().filter_map(|line| line.strip_prefix("step ")?.split(' ').nth(1));
        let steps = Vec::from_iter(steps);
        for pair in steps.windows(2) {
            *pairs.entry(pair[0]).or_default().entry(pair[1]).or_default() += 1;
        }
    }
    println!("{:10}{}", "", String::from_iter(pairs.keys().map(|name| format!(" {name:>4.4}"))));
    for (name, followers) in &pairs {
        let counts = pairs.keys().map(|follower| format!(" {:4}", followers.get(follower).unwrap_or(&0)));
        println!("{name:10}{}", String::from_iter(counts));
    }
    pairs.values().map(|followers| pairs.len().saturating_sub(followers.len())).sum()
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn the_procedures_of_the_manual_work_as_printed() {
    let Some((debian, etcd)) = debian().zip(tools::etcd()) else { return };
    let Some(released) = tools::fixture("last-release") else { return };
    if !has_packages(
        "type xfs_io faketime mkfs.btrfs weed",
        "xfsprogs, faketime and btrfs-progs, and SeaweedFS",
    ) {
        return;
    }
    let dir = tempdir().expect("a directory");
    let archive = tools::release(dir.path()).archive().expect("the archive is made");
    let weed = PathBuf::from(must(Command::new("sh").args(["-c", "command -v weed"])).trim());
    let etcd_dir = etcd.etcd.parent().expect("a program is in a directory");
    let programs = [
        ("manual_backups.py", Some(&weed)),
        ("manual_cluster.py", None),
        ("manual_corruption.py", None),
        ("manual_etcd.py", None),
        ("manual_flags.py", None),
        ("manual_recovery.py", None),
        ("manual_single.py", Some(&archive)),
        ("manual_takeover.py", None),
        ("manual_upgrade.py", Some(&released)),
    ];
    scale::in_lanes(2, programs.len(), async |number| {
        let (program, last) = programs[number];
        let arguments = [&debian, &*PACKAGE, etcd_dir].into_iter().chain(last.map(PathBuf::as_path));
        check(program, &Vec::from_iter(arguments));
    });
}

#[test]
fn a_cluster_to_try_things_on_leaves_nothing_behind() {
    if runs() && has_packages("type pgrep", "procps") {
        check("trying.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}

#[test]
fn a_fresh_debian_installs_runs_upgrades_and_removes_the_package() {
    let Some(debian) = debian() else { return };
    let dir = tempdir().expect("a directory");
    let newer = tools::release(dir.path()).debian(2).expect("the package is made");
    check("debian.py", &[&debian, &PACKAGE, &newer]);
}

#[test]
fn the_tutorial_a_cold_list_and_a_full_btrfs_work_under_the_unit() {
    let Some(debian) = debian() else { return };
    let Some(volume) = Volume::format(FileSystem::Btrfs, 256) else { return };
    check("service.py", &[&debian, &PACKAGE, volume.path()]);
}

#[test]
fn the_image_runs_the_pods_as_an_ordinary_user_on_a_read_only_root() {
    if runs() && has_packages("type umoci; /usr/bin/python3 -c 'import yaml'", "umoci and python3-yaml") {
        let dir = tempdir().expect("a directory");
        check("image.py", &[&tools::release(dir.path()).image().expect("the image is made")]);
    }
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn kubernetes_accepts_the_manifests() {
    if !runs() {
        return;
    }
    let dir = tempdir().expect("a directory");
    let image = tools::release(dir.path()).image().expect("the image is made");
    check("kubernetes.py", &[&image, &kubernetes()]);
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn the_pods_of_other_tools_start_with_only_the_image_changed() {
    let Some(etcd) = runs().then(tools::etcd).flatten() else { return };
    let dir = tempdir().expect("a directory");
    let mut arguments = vec![tools::release(dir.path()).etcd_image().expect("the image is made"), etcd.etcd];
    arguments.extend(
        ["1.31", "1.32", "1.33", "1.34"]
            .map(|version| fixture_of_row("kubeadm").join(version).join("bin/kubeadm")),
    );
    check("foreign_pods.py", &Vec::from_iter(arguments.iter().map(PathBuf::as_path)));
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn the_values_of_the_chart_reach_a_real_api_server() {
    if !runs() {
        return;
    }
    let dir = tempdir().expect("a directory");
    let chart = tools::release(dir.path()).chart().expect("the chart is made");
    let helm = fixture_of_row("helm");
    check("chart_values.py", &[&tools::cairn(), &tools::cairnctl(), &chart, &helm, &kubernetes()]);
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn no_sync_of_argo_cd_deletes_a_restored_volume() {
    if !runs() {
        return;
    }
    let dir = tempdir().expect("a directory");
    let chart = tools::release(dir.path()).chart().expect("the chart is made");
    let [helm, kubectl, argo_cd] = ["helm", "kubernetes-tools", "argo-cd"].map(fixture_of_row);
    check("argo_cd.py", &[&tools::cairn(), &chart, &helm, &kubernetes(), &kubectl, &argo_cd]);
}

/// A node in User-mode Linux has one slow CPU, and the scenes start about a hundred pods on it.
const KUBELET_LIMIT_S: u32 = 7200;

/// `CAIRN_ONLY` names the scenes to play, with spaces between them.
#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn the_chart_and_the_manifests_work_as_printed_under_a_real_kubelet() {
    let Some(released) = runs().then(|| tools::fixture("last-release")).flatten() else { return };
    if !allowed("ip tuntap add node mode tap", "a TAP device") || !has_packages("type weed", "SeaweedFS") {
        return;
    }
    let dir = tempdir().expect("a directory");
    let release = tools::release(dir.path());
    let mut arguments =
        Vec::from([release.image(), release.chart()].map(|made| made.expect("the file is made")));
    arguments.extend([tools::cairn(), tools::cairnctl()]);
    arguments.push(released.parent().expect("a program is in a directory").to_owned());
    arguments.extend(["kubernetes", "kubernetes-tools", "helm", "guest"].map(fixture_of_row));
    arguments.push(must(Command::new("sh").args(["-c", "command -v weed"])).trim().into());
    arguments.extend(std::env::var("CAIRN_ONLY").unwrap_or_default().split_whitespace().map(PathBuf::from));
    let arguments = Vec::from_iter(arguments.iter().map(PathBuf::as_path));
    output_within(KUBELET_LIMIT_S, "manual_kubernetes.py", &arguments);
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn an_api_server_outlives_the_takeover_of_its_cluster() {
    let Some((old, new)) = runs().then(|| tools::etcd().zip(tools::etcd_3_7())).flatten() else {
        return;
    };
    for etcd in [&old.etcd, &new] {
        check("taking_over.py", &[&tools::cairn(), &tools::cairnctl(), etcd, &kubernetes()]);
    }
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn the_stateful_set_controller_replaces_etcd_as_the_manual_says() {
    let Some(etcd) = runs().then(tools::etcd_3_7).flatten() else { return };
    check("stateful_set.py", &[&tools::cairn(), &tools::cairnctl(), &etcd, &kubernetes()]);
}

/// `CAIRN_ARM_DIR` names a finished build. `CAIRN_RELEASED_STORES` names further samples of released builds.
#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn the_arm_build_works_under_qemu_and_beside_amd64() {
    if !runs()
        || !has_packages("type qemu-aarch64 aarch64-linux-gnu-gcc", "qemu-user and gcc-aarch64-linux-gnu")
    {
        return;
    }
    let built = xtask::dist::PROGRAMS.map(|name| tools::built("CAIRN_ARM_DIR").join(name));
    let dir = tempdir().expect("a directory");
    let release = xtask::dist::Release::stage(&built, dir.path()).expect("the release is staged");
    let mut arguments = vec![release.image().expect("the image is made"), tools::cairn(), tools::cairnctl()];
    arguments.extend(std::env::var_os("CAIRN_RELEASED_STORES").map(PathBuf::from));
    check("arm.py", &Vec::from_iter(arguments.iter().map(PathBuf::as_path)));
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn each_alert_fires_in_prometheus_for_its_real_cause() {
    if runs() {
        check("monitoring.py", &[&tools::cairn(), &tools::cairnctl()]);
    }
}
