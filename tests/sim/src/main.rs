// SPDX-License-Identifier: Apache-2.0
//! `cairn-sim --seeds N [--first S]` runs many seeds, and shrinks the first failure. `cairn-sim --seed S [--trace]`
//! runs one seed.
//!
//! `--members` sets the number of members at the beginning. Without it, each seed chooses that too. `--forced` loses
//! all members except one in the middle of each run. `--raft` runs replicas alone, without stores and disks.

use cairn_sim::{
    bare, run, run_seeds, shrink, shrunk,
    swarm::InitialSize,
    world::{Violation, World},
};
use std::process::ExitCode;

const USAGE: &str =
    "usage: cairn-sim [--members N | --forced | --damaged] (--seeds N [--first S] | --seed S [--steps LIST] [--trace])
       cairn-sim --raft (--seeds N [--first S] | --seed S)";
/// The most members in a simulated cluster. More would take time without finding more.
const MEMBERS_MAX: u64 = 7;

struct Arguments {
    founders: InitialSize,
    raft: bool,
    seeds: Option<u64>,
    first: u64,
    seed: Option<u64>,
    steps: Option<Vec<u64>>,
    trace: bool,
}

#[derive(Debug, thiserror::Error)]
enum UsageError {
    #[error("{0} needs a value")]
    NoValue(String),
    #[error("{0} {1}: {2}")]
    NotANumber(String, String, std::num::ParseIntError),
    #[error("--members {0}: from 1 to {MEMBERS_MAX}")]
    Members(u64),
    #[error(transparent)]
    Steps(#[from] shrink::ParseStepError),
    #[error("unknown argument {0}")]
    Unknown(String),
    #[error("either one seed, or a number of seeds")]
    Seeds,
}

fn arguments() -> Result<Arguments, UsageError> {
    let mut parsed = Arguments {
        founders: InitialSize::Drawn,
        raft: false,
        seeds: None,
        first: 1,
        seed: None,
        steps: None,
        trace: false,
    };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let mut text = || words.next().ok_or_else(|| UsageError::NoValue(word.clone()));
        let mut number =
            || text().and_then(|t| t.parse::<u64>().map_err(|e| UsageError::NotANumber(word.clone(), t, e)));
        match word.as_str() {
            "--members" => match number()? {
                members @ 1..=MEMBERS_MAX => parsed.founders = InitialSize::Of(members as usize),
                other => return Err(UsageError::Members(other)),
            },
            "--forced" => parsed.founders = InitialSize::LostButOne,
            "--damaged" => parsed.founders = InitialSize::AllDamaged,
            "--raft" => parsed.raft = true,
            "--seeds" => parsed.seeds = Some(number()?),
            "--first" => parsed.first = number()?,
            "--seed" => parsed.seed = Some(number()?),
            "--steps" => parsed.steps = Some(shrink::read(&text()?)?),
            "--trace" => parsed.trace = true,
            other => return Err(UsageError::Unknown(other.to_owned())),
        }
    }
    let one = parsed.seed.is_some();
    match (one, parsed.seeds.is_some()) {
        (true, false) | (false, true) if one || parsed.steps.is_none() => Ok(parsed),
        _ => Err(UsageError::Seeds),
    }
}

fn main() -> ExitCode {
    let arguments = match arguments() {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("{error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let Arguments { founders, raft, seeds, first, seed, steps, trace } = arguments;
    let done = match (raft, seed) {
        (true, Some(seed)) => {
            bare::run(seed).map(|(stats, _)| println!("{stats:?}")).map_err(|error| error.to_string())
        }
        (true, None) => bare::run_seeds(first, seeds.unwrap_or_default())
            .map(|stats| println!("{stats:?}"))
            .map_err(|error| error.to_string()),
        (false, Some(seed)) => {
            let world = World::new(seed, founders, trace);
            let world = match steps {
                Some(steps) => world.with_steps(steps),
                None => world,
            };
            run(world).map(|(stats, _)| println!("{stats:?}")).map_err(|violation| violation.to_string())
        }
        (false, None) => run_seeds(first, seeds.unwrap_or_default(), founders)
            .map(|stats| println!("{stats:?}"))
            .map_err(|violation| report_and_shrink(&violation)),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn report_and_shrink(violation: &Violation) -> String {
    eprintln!("{violation}");
    // Panics are expected here: they are the failure that the search repeats.
    std::panic::set_hook(Box::new(|_| ()));
    match shrunk(violation) {
        Some(Violation { taken: Some(taken), what, step, seed, founders }) => {
            let count = taken.len();
            let small = Violation { taken: Some(taken), what, step, seed, founders };
            format!("in {count} steps:\n{small}")
        }
        _ => "it does not fail again".to_owned(),
    }
}
