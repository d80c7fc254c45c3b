// SPDX-License-Identifier: Apache-2.0
//! The commands of the tool.
//!
//! Holds     all help fits in 80 columns.

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser};

use crate::error::Result;
use crate::flags::{default_to, within};
use crate::kubernetes::{self, KubernetesArgs};
use crate::matrix::presets::{self, OneServerArgs, PairArgs};
use crate::matrix::{self, MatrixArgs};
use crate::request::Operation;
use crate::single::{self, SingleArgs, SingleLoad};

const NOTES: &str = "\
The first six commands need a running server. The others start their own, from a
CMD of the form [NAME=]PROGRAM ARGUMENTS. `kubernetes` can do either. The
commands from `compare` to `catch-up` run a few workloads of `matrix --full`.

Examples:
  cairn-bench put --endpoint 127.0.0.1:2379 --seconds 5
  cairn-bench matrix --vs etcd --server cairn --only writes,reads
  cairn-bench kubernetes --server cairn --nodes 5000

Exit codes:
  0   success
  1   a request failed, or a goal could not be measured
  2   the measurement could not run
  64  the command line is invalid";

/// A load generator for any etcd v3 server
#[derive(Parser)]
#[command(name = "cairn-bench", version, after_help = NOTES, arg_required_else_help = false)]
pub(crate) enum BenchCommand {
    /// Puts of random keys
    Put(SingleArgs),
    /// Linearizable gets of random keys
    Get(SingleArgs),
    /// Serializable gets of random keys
    GetSerializable(SingleArgs),
    /// Transactions: put the key if it exists, else get it
    Txn(SingleArgs),
    /// Paginated range reads, each starting at a random key
    Range {
        /// Maximum keys per response
        #[arg(long, value_name = "N", default_value = "500", value_parser = within(1..=1_000_000_i64))]
        limit: i64,
        #[command(flatten)]
        args: SingleArgs,
    },
    /// Linearizable gets and puts, mixed
    Mixed {
        /// Gets per put
        #[arg(long, value_name = "N", default_value = "8", value_parser = within(1..=1_000_000_u64))]
        reads_per_write: u64,
        #[command(flatten)]
        args: SingleArgs,
    },
    /// Compare two servers: put, get, serializable get and txn
    Compare(PairArgs),
    /// Compare two large stores: memory, file size, count, restart
    #[command(mut_arg("rounds", default_to("1")))]
    Scale(PairArgs),
    /// Put latency with and without a large concurrent compaction
    #[command(mut_arg("rounds", default_to("3")))]
    Compaction(OneServerArgs),
    /// Overhead of TLS and authentication on two servers
    Guards(PairArgs),
    /// Three members: put throughput and leader failover time
    Cluster(PairArgs),
    /// Catch-up of a lagging follower under load
    #[command(mut_arg("rounds", default_to("1")))]
    CatchUp {
        /// MiB that the follower misses
        #[arg(long, value_name = "N", default_value = "2048", value_parser = within(1..=32_u64 << 10))]
        mib: u64,
        #[command(flatten)]
        args: OneServerArgs,
    },
    /// All workloads, on one server or on several in turn
    Matrix(MatrixArgs),
    /// A simulated Kubernetes workload, at fixed request rates
    Kubernetes(KubernetesArgs),
}

impl BenchCommand {
    /// Parses the arguments after the name of the tool. The error may be a request for help.
    pub(crate) fn from_words(words: &[String]) -> Result<BenchCommand, clap::Error> {
        BenchCommand::try_parse_from(["cairn-bench"].into_iter().chain(words.iter().map(String::as_str)))
    }

    /// Measures and prints. Returns true if every request succeeded and every goal has a value.
    pub(crate) async fn run(self) -> Result<bool> {
        let repeat = SingleLoad::Repeat;
        match self {
            Self::Put(args) => single::run(&args, repeat(Operation::Put)).await,
            Self::Get(args) => single::run(&args, repeat(Operation::Get)).await,
            Self::GetSerializable(args) => single::run(&args, repeat(Operation::GetSerializable)).await,
            Self::Txn(args) => single::run(&args, repeat(Operation::Txn)).await,
            Self::Range { limit, args } => single::run(&args, SingleLoad::Pages { limit }).await,
            Self::Mixed { reads_per_write, args } => {
                single::run(&args, SingleLoad::Mix { reads_per_write }).await
            }
            Self::Compare(args) => args.run(presets::COMPARE).await,
            Self::Scale(args) => args.run(presets::SCALE).await,
            Self::Compaction(args) => args.run(presets::COMPACTION).await,
            Self::Guards(args) => args.run(presets::GUARDS).await,
            Self::Cluster(args) => args.run(presets::CLUSTER).await,
            Self::CatchUp { mib, args } => args.catch_up(mib).await,
            Self::Matrix(args) => matrix::run(&args).await,
            Self::Kubernetes(args) => kubernetes::run(&args).await,
        }
    }
}

/// Returns a mistake in the command line `words` as one line.
pub(crate) fn describe_mistake(error: &clap::Error, words: &[String]) -> String {
    let text = match error.kind() {
        ErrorKind::MissingSubcommand => "a command is needed".to_owned(),
        _ => error.to_string(),
    };
    let lines = text.trim_start_matches("error: ").lines().map(str::trim).filter(|line| !line.is_empty());
    let causes: Vec<&str> =
        lines.take_while(|line| !line.starts_with("Usage:") && !line.starts_with("For more")).collect();
    let command = words.first().filter(|word| BenchCommand::command().find_subcommand(word).is_some());
    let command = command.map(|command| format!(" {command}")).unwrap_or_default();
    format!("{}; see cairn-bench{command} --help", causes.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn parse(line: &str) -> String {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        match BenchCommand::from_words(&words) {
            Ok(_) => "runs".to_owned(),
            Err(error) if error.use_stderr() => describe_mistake(&error, &words),
            Err(help) => help.to_string(),
        }
    }

    #[test]
    fn each_mistake_on_the_command_line_is_one_line() {
        let lines = "|putt|put x|put -k|put --kyes 3|put --limit 5|put --keys|put --keys 1 --keys 2|put --json=1\
            |put --key a --cacert b|put --key-bytes 22|put --seconds 0|put --seconds NaN|put --rate 0\
            |put --rate fast|range --limit 0|mixed --reads-per-write 0|get --pid x|compare --rounds 0\
            |compare --left '|put --in-flight 0|scale --keys many\
            |scale --warmup 1|compaction --rounds 0|guards --rounds 1,2|catch-up --mib 0\
            |matrix --only lists,putt|matrix --quick --full|matrix --json --markdown";
        let table: Vec<String> = lines.split('|').map(|line| format!("{line:<27} {}", parse(line))).collect();
        expect![[r#"
                                        a command is needed; see cairn-bench --help
            putt                        unrecognized subcommand 'putt'; tip: a similar subcommand exists: 'put'; see cairn-bench --help
            put x                       unexpected argument 'x' found; see cairn-bench put --help
            put -k                      unexpected argument '-k' found; see cairn-bench put --help
            put --kyes 3                unexpected argument '--kyes' found; tip: a similar argument exists: '--keys'; see cairn-bench put --help
            put --limit 5               unexpected argument '--limit' found; see cairn-bench put --help
            put --keys                  a value is required for '--keys <N>' but none was supplied; see cairn-bench put --help
            put --keys 1 --keys 2       the argument '--keys <N>' cannot be used multiple times; see cairn-bench put --help
            put --json=1                unexpected value '1' for '--json' found; no more were expected; see cairn-bench put --help
            put --key a --cacert b      the following required arguments were not provided:; --cert <FILE>; see cairn-bench put --help
            put --key-bytes 22          invalid value '22' for '--key-bytes <N>': must be 23 to 65536; see cairn-bench put --help
            put --seconds 0             invalid value '0' for '--seconds <S>': must be 0.1 to 86400; see cairn-bench put --help
            put --seconds NaN           invalid value 'NaN' for '--seconds <S>': must be 0.1 to 86400; see cairn-bench put --help
            put --rate 0                invalid value '0' for '--rate <N>': must be 0.01 to 10000000; see cairn-bench put --help
            put --rate fast             invalid value 'fast' for '--rate <N>': not a number: invalid float literal; see cairn-bench put --help
            range --limit 0             invalid value '0' for '--limit <N>': must be 1 to 1000000; see cairn-bench range --help
            mixed --reads-per-write 0   invalid value '0' for '--reads-per-write <N>': must be 1 to 1000000; see cairn-bench mixed --help
            get --pid x                 invalid value 'x' for '--pid <PID>': invalid digit found in string; see cairn-bench get --help
            compare --rounds 0          invalid value '0' for '--rounds <N>': must be 1 to 1000; see cairn-bench compare --help
            compare --left '            invalid value ''' for '--left <CMD>': a quote is open in "'"; see cairn-bench compare --help
            put --in-flight 0           invalid value '0' for '--in-flight <N>': must be 1 to 100000; see cairn-bench put --help
            scale --keys many           invalid value 'many' for '--keys <N>': not a number: invalid digit found in string; see cairn-bench scale --help
            scale --warmup 1            unexpected argument '--warmup' found; see cairn-bench scale --help
            compaction --rounds 0       invalid value '0' for '--rounds <N>': must be 1 to 1000; see cairn-bench compaction --help
            guards --rounds 1,2         invalid value '1,2' for '--rounds <N>': not a number: invalid digit found in string; see cairn-bench guards --help
            catch-up --mib 0            invalid value '0' for '--mib <N>': must be 1 to 32768; see cairn-bench catch-up --help
            matrix --only lists,putt    invalid value 'lists,putt' for '--only <NAMES>': no group or workload "putt" in cairn-bench matrix --list; see cairn-bench matrix --help
            matrix --quick --full       the argument '--quick' cannot be used with '--full'; see cairn-bench matrix --help
            matrix --json --markdown    the argument '--json' cannot be used with '--markdown'; see cairn-bench matrix --help"#]].assert_eq(&table.join("\n"));
    }

    #[test]
    fn every_command_runs_with_its_defaults_and_explains_itself_within_80_columns() {
        BenchCommand::command().debug_assert();
        let mut help = parse("--help");
        for command in BenchCommand::command().get_subcommands() {
            assert_eq!(parse(command.get_name()), "runs", "{command}");
            help += &parse(&format!("{command} --help"));
        }
        let long: Vec<&str> = help.lines().filter(|line| line.chars().count() > 80).collect();
        assert_eq!(long, [""; 0]);
    }

    #[test]
    fn flags_without_a_default_take_values() {
        for line in [
            "put --rate=2.5 --pid 7 --load --json --endpoint 127.0.0.1:1,127.0.0.1:2,",
            "matrix --vs etcd --only lists,put-1 --rounds 2 --seconds 1 --keys 1000 --html page --dir .",
            "matrix --flood-seconds 1 --flood-mib 8 --kube-seconds 1 --kube-objects 100",
            "kubernetes --endpoint a:1,b:2 --pid 1,2 --seconds 0 --objects 9 --history-bytes 15GiB --compact-every 0",
            "kubernetes --members 3 --search --nodes-max 9 --timeout 90s",
        ] {
            assert_eq!(parse(line), "runs", "{line}");
        }
    }

    #[test]
    fn help_shows_the_defaults_of_its_command() {
        expect![[r#"
            Compare two large stores: memory, file size, count, restart

            Usage: cairn-bench scale [OPTIONS]

            Options:
                  --left <CMD>   The server to compare with [default: etcd]
                  --right <CMD>  The server under test [default: cairn]
                  --rounds <N>   Rounds per server, alternating [default: 1]
                  --seconds <S>  Duration of each measurement [default: 5]
                  --keys <N>     Keys of a large store, if any (default: 1000000)
                  --quick        Small stores: too small for reliable results
                  --pinned       Run the server on one CPU and the client on another
                  --dir <DIR>    Where servers keep their data (default: $TMPDIR)
                  --json         Print one JSON object
              -h, --help         Print help
        "#]]
        .assert_eq(&parse("scale --help"));
    }
}
