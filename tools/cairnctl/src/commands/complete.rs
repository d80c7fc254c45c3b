// SPDX-License-Identifier: Apache-2.0
//! `completion`: lets a shell complete commands, flags, contexts, and the keys of the cluster.
//!
//! Owns      the scripts, and the hidden command that they call with the line up to the cursor.
//! Holds     a completion ends within [`KEYS_TIMEOUT`], and offers only keys that need no quotes in a shell,
//!           and that no command takes for a flag.
//! Never     asks for a password, or prints an error.

use super::{CommandAction, CommandMatch, CommandSpec, Invocation, global, settings};
use crate::{
    connect::Connector,
    contexts::ContextFile,
    failure::{Failure, Outcome},
    flags::FlagValues,
    print,
    program::ProgramName,
    text::split_words,
};
use cairn_proto::{etcdserverpb::RangeRequest, keys::end_of_prefix};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

pub(crate) const HIDDEN: &str = "__complete";

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "completion",
    arguments: "bash|zsh|fish|powershell",
    about: "Prints a shell completion script for commands, flags and keys",
    flags: &[],
    run: CommandAction::Leaf(|call| Box::pin(async move { script(&call) })),
};

/// A person waits for the keys of a near cluster for this long.
const KEYS_TIMEOUT: Duration = Duration::from_secs(3);
const KEYS_MAX: usize = 200;

const BASH: &str = r#"_cairnctl() {
    local line=${COMP_LINE:0:COMP_POINT} word
    word=${line##* }
    mapfile -t COMPREPLY < <(cairnctl __complete "$line")
    # bash replaces only the part of a word after its last colon or equals sign.
    COMPREPLY=("${COMPREPLY[@]#"${word%"$2"}"}")
    if [[ ${COMPREPLY[0]} == */ ]]; then compopt -o nospace 2>/dev/null; fi
}
complete -o default -F _cairnctl cairnctl"#;

const ZSH: &str = r#"#compdef cairnctl
_cairnctl() {
    local -a found=(${(f)"$(cairnctl __complete "${words[1,CURRENT]}")"})
    (( $#found )) || { _files; return }
    compadd -S '' -- ${(M)found:#*/}
    compadd -- ${found:#*/}
    return 0
}
if [[ $funcstack[1] == _cairnctl ]]; then _cairnctl; else compdef _cairnctl cairnctl; fi"#;

const FISH: &str = "complete -c cairnctl -a '(cairnctl __complete (commandline -cp))'";

const POWERSHELL: &str = r#"Register-ArgumentCompleter -Native -CommandName cairnctl -ScriptBlock {
    param($word, $command, $cursor)
    $length = $cursor - $command.Extent.StartOffset
    cairnctl __complete "$command".PadRight($length).Substring(0, $length)
}"#;

fn script(call: &Invocation) -> Outcome {
    let script = match call.arguments.join(" ").as_str() {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        "powershell" => POWERSHELL,
        _ => return Err(Failure::usage("completion needs one argument: bash, zsh, fish or powershell")),
    };
    print::line(script.replace("cairnctl", ProgramName::called().name()))
}

/// Prints what the last word of a line may become.
pub(super) async fn candidates(line: &[String]) -> Outcome {
    let line = line.join(" ");
    let Some((before, begun)) = line.rsplit_once(' ') else { return Ok(()) };
    let before = split_words(before).unwrap_or_default().into_iter().skip(1).collect();
    let Ok(found) = offers(before, begun).await else { return Ok(()) };
    // Any writer of the cluster chooses keys, and a shell puts them into the command line as they are.
    let is_plain = |word: &str| word.chars().all(|c| c.is_alphanumeric() || "/-_.:@=+,".contains(c));
    found.iter().filter(|word| word.starts_with(begun) && is_plain(word)).try_for_each(print::line)
}

async fn offers(words: Vec<String>, begun: &str) -> Outcome<Vec<String>> {
    let found = CommandMatch::find(&words);
    let flags = found.flags();
    let path = &found.path[1..];
    let words = &found.rest;
    if begun.starts_with('-') {
        return Ok(flags
            .iter()
            .chain(global())
            .filter(|flag| flag.is_offered())
            .map(|flag| format!("--{}", flag.name))
            .collect());
    }
    if matches!(path[..], ["ctx", _]) || words.last().is_some_and(|last| last == "--context") {
        return Ok(ContextFile::load()?.contexts.into_keys().collect());
    }
    let mut values = FlagValues::new(&[global(), flags]);
    match (path, values.take(words)?.len()) {
        (["get" | "del" | "watch"], 0 | 1) | (["put" | "history"], 0) | (["diff"], 2) => {
            keys(values, begun).await
        }
        _ => Ok(found.below().iter().map(|command| command.name.to_owned()).collect()),
    }
}

/// Returns the keys with this prefix, each cut after its next slash. It jumps over the keys below such a slash.
async fn keys(mut values: FlagValues, begun: &str) -> Outcome<Vec<String>> {
    timeout(KEYS_TIMEOUT, settings::complete(&mut values, "")).await.map_err(|_| Failure::deadline())??;
    if values.explicit("user").is_some_and(|user| !user.contains(':')) && !values.is_set("password") {
        return Ok(Vec::new());
    }
    let client = Connector::new(&values)?.with_idle_timeout(KEYS_TIMEOUT).connect().await?;
    let deadline = Instant::now() + client.channel.allow_for_distance(KEYS_TIMEOUT);
    let mut from = if begun.is_empty() { vec![0] } else { begun.into() };
    let mut found = Vec::new();
    while found.len() < KEYS_MAX {
        let request = RangeRequest {
            key: from.into(),
            range_end: end_of_prefix(begun.as_bytes()).into(),
            limit: KEYS_MAX as i64,
            keys_only: true,
            serializable: true,
            ..Default::default()
        };
        let response = timeout_at(deadline, client.soon(client.kv().range(request))).await;
        let response = response.map_err(|_| Failure::deadline())??;
        let cut = |key: &[u8]| {
            key.iter()
                .skip(begun.len())
                .position(|byte| *byte == b'/')
                .map(|at| key[..=begun.len() + at].to_vec())
        };
        found.extend(response.kvs.iter().map(|pair| cut(&pair.key).unwrap_or_else(|| pair.key.to_vec())));
        found.dedup();
        if !response.more {
            break;
        }
        let Some(last) = response.kvs.last() else { break };
        from = cut(&last.key).map_or_else(|| [&last.key[..], &[0]].concat(), |prefix| end_of_prefix(&prefix));
    }
    // A key such as `--from-key` would become a flag of the command.
    found.retain(|key| !key.starts_with(b"-"));
    Ok(found.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect())
}
