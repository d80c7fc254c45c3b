// SPDX-License-Identifier: Apache-2.0
//! Contexts: named sets of endpoints, certificates and user, in one file.
//!
//! Owns      the file, and when a context counts.
//! Holds     1. flags come before a context, and a context that is chosen by name comes before environment variables;
//!           2. the current context does not count at all once flags or environment variables name a cluster, so its
//!              user and certificate reach only its own cluster;
//!           3. a context that `cairn init` or `cairn join` has made follows the members of its cluster.
//! Never     stores a password or a token.

use crate::{
    connect::ACCESS_FLAGS,
    failure::{Failure, Outcome},
    flags::FlagValues,
};
use cairn_engine::io::{ReplaceOptions, replace_file};
use cairn_host::security::pki::PkiDir;
use cairn_insight::MembersFile;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

/// The flags that a context may hold.
pub(crate) const FLAGS: [&str; 7] =
    ["endpoints", "user", "cacert", "cert", "key", "insecure-transport", "insecure-skip-tls-verify"];

/// `cairn init` and `cairn join` begin the name of their context with this.
const MACHINE_PREFIX: &str = "cairn-";

/// Values by the names of their flags.
pub(crate) type ContextValues = BTreeMap<String, String>;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ContextFile {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, ContextValues>,
}

fn file() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let dir = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    variable("CAIRNCTL_CONTEXTS").or_else(|| Some(dir?.join("cairn/contexts.json")))
}

fn present_endpoints(context: &ContextValues) -> Option<Vec<String>> {
    let known = cairn_common::syntax::parse_list(context.get("endpoints")?);
    let pki = pki_dir_beside(context.get("cacert")?);
    current_endpoints(&pki, &known)
}

impl ContextFile {
    pub(crate) fn load() -> Outcome<ContextFile> {
        let Some(file) = file().filter(|file| file.exists()) else { return Ok(ContextFile::default()) };
        let read = fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let mut all: ContextFile = read.map_err(|error| {
            Failure::error(format!("{}: {error}: repair or remove the file", file.display()))
        })?;
        for (name, context) in &mut all.contexts {
            if name.starts_with(MACHINE_PREFIX)
                && let Some(endpoints) = present_endpoints(context)
            {
                context.insert("endpoints".to_owned(), endpoints.join(","));
            }
        }
        Ok(all)
    }

    /// Replaces the file in one step. Only its owner may read it, or enter a directory that is made for it.
    pub(crate) fn store(&self) -> Outcome {
        let file =
            std::path::absolute(file().ok_or_else(|| Failure::error("set HOME or CAIRNCTL_CONTEXTS"))?)?;
        let write = |dir: &Path| -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            let text = serde_json::to_string_pretty(self)? + "\n";
            replace_file(&file, text.as_bytes(), ReplaceOptions::default())
        };
        write(file.parent().unwrap_or(&file)).map_err(|error| Failure::from(error).at(file.display()))
    }

    pub(crate) fn get(&self, name: &str) -> Outcome<&ContextValues> {
        let unknown = || Failure::arguments(format!("there is no context {name:?}: see `cairnctl ctx list`"));
        self.contexts.get(name).ok_or_else(unknown)
    }

    /// Says why commands cannot use a context, after somebody has edited the file.
    pub(crate) fn fault_of(&self, name: &str) -> Option<String> {
        let Some(context) = self.contexts.get(name) else {
            return (self.current.as_deref() == Some(name))
                .then(|| format!("there is no context {name:?}, but it is current: see `cairnctl ctx use`"));
        };
        let flag = context.keys().find(|flag| !FLAGS.contains(&flag.as_str()))?;
        Some(format!("context {name:?} has {flag:?}, and may have {}", FLAGS.join(", ")))
    }
}

/// Returns the context that `--context` names, if it names one.
pub(crate) fn selected_context(values: &FlagValues) -> Outcome<Option<ContextValues>> {
    values.explicit("context").map(|name| ContextFile::load()?.get(&name).cloned()).transpose()
}

/// Returns the flags whose environment variables must not count beside `context`. `variable` gives the value of a
/// flag's environment variable.
pub(crate) fn overruled(
    context: &ContextValues,
    variable: impl Fn(&str) -> Option<String>,
) -> Vec<&'static str> {
    let differs = |flag: &str| variable(flag).is_some_and(|value| context.get(flag) != Some(&value));
    let mut flags = vec!["endpoints", "discovery-srv", "discovery-srv-name", "insecure-discovery"];
    // These variables describe another cluster, so their password and certificate are not for this one.
    if differs("endpoints") || differs("discovery-srv") {
        flags.extend(ACCESS_FLAGS);
    }
    if let Some(user) = context.get("user") {
        flags.push("auth-jwt-token");
        if variable("user").is_some_and(|other| other.split(':').next() != Some(user)) {
            flags.extend(["user", "password"]);
        }
    }
    if context.contains_key("cacert") {
        flags.push("insecure-skip-tls-verify");
    }
    flags.extend(FLAGS.into_iter().filter(|flag| *flag != "user" && context.contains_key(*flag)));
    flags
}

/// Fills the flags that were not given from the context that counts. In some commands `--to` names a cluster.
pub(crate) fn apply(values: &mut FlagValues, command: &str) -> Outcome {
    let selected_context = values.explicit("context");
    // For these three commands, --to is a revision or a time.
    let names_target = values.is_set("to") && !matches!(command, "undo" | "backup" | "restore");
    let names_cluster = values.is_set("endpoints") || values.is_set("discovery-srv") || names_target;
    if selected_context.is_none() && names_cluster {
        return Ok(());
    }
    let all = ContextFile::load()?;
    let Some(name) = selected_context.as_ref().or(all.current.as_ref()) else { return Ok(()) };
    if let Some(fault) = all.fault_of(name) {
        return Err(Failure::arguments(fault));
    }
    let context = all.get(name)?;
    for flag in FLAGS {
        context.get(flag).into_iter().for_each(|value| values.fall_back(flag, value));
    }
    Ok(())
}

/// Returns the `--pki-dir` of a member on this machine, which is the directory of `--cacert`.
fn pki_dir_beside(cacert: &str) -> PkiDir {
    PkiDir(Path::new(cacert).with_file_name(""))
}

pub(crate) fn pki_dir_from_flags(values: &FlagValues) -> Option<PkiDir> {
    values.explicit("cacert").map(|cacert| pki_dir_beside(&cacert))
}

/// Returns the current endpoints of the cluster, if all of `known` are or were those of its members.
pub(crate) fn current_endpoints(pki: &PkiDir, known: &[String]) -> Option<Vec<String>> {
    let members: MembersFile = pki.read_json(MembersFile::NAME).ok()?;
    members.successors_of(known).map(<[String]>::to_vec)
}
