// SPDX-License-Identifier: Apache-2.0
//! Contexts: named sets of endpoints, certificates and user, in one file.
//!
//! Owns      the file, and when a context counts.
//! Holds     flags and variables come before a context. The current context does not count at all once they name
//!           endpoints, so its user and certificate reach only its own cluster.
//! Never     stores a password or a token.

use crate::{
    failure::{Failure, Outcome},
    flags::Values,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

/// The flags that a context may hold.
pub const FLAGS: [&str; 7] =
    ["endpoints", "user", "cacert", "cert", "key", "insecure-transport", "insecure-skip-tls-verify"];

/// Values by the names of their flags.
pub type Context = BTreeMap<String, String>;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Contexts {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
}

fn file() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let dir = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    variable("CAIRNCTL_CONTEXTS").or_else(|| Some(dir?.join("cairn/contexts.json")))
}

impl Contexts {
    pub fn load() -> Outcome<Contexts> {
        let Some(file) = file().filter(|file| file.exists()) else { return Ok(Contexts::default()) };
        let read = fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        read.map_err(|error| {
            Failure::error(format!("{}: {error}: repair or remove the file", file.display()))
        })
    }

    /// Replaces the file in one step. Only its owner may read it.
    pub fn store(&self) -> Outcome {
        let file =
            std::path::absolute(file().ok_or_else(|| Failure::error("set HOME or CAIRNCTL_CONTEXTS"))?)?;
        let write = |dir: &Path| -> io::Result<()> {
            fs::create_dir_all(dir)?;
            let new = tempfile::NamedTempFile::new_in(dir)?;
            fs::write(&new, serde_json::to_string_pretty(self)? + "\n")?;
            new.as_file().sync_all()?;
            Ok(new.persist(&file).map(drop)?)
        };
        write(file.parent().unwrap_or(&file)).map_err(|error| Failure::from(error).at(file.display()))
    }

    pub fn get(&self, name: &str) -> Outcome<&Context> {
        let unknown = || Failure::arguments(format!("there is no context {name:?}: see `cairnctl ctx list`"));
        self.contexts.get(name).ok_or_else(unknown)
    }
}

/// Fills the flags that were not given from the context that counts.
pub fn apply(values: &mut Values) -> Outcome {
    let named = values.given("context");
    if named.is_none() && (values.is_set("endpoints") || values.is_set("to")) {
        return Ok(());
    }
    let all = Contexts::load()?;
    let Some(name) = named.as_ref().or(all.current.as_ref()) else { return Ok(()) };
    for (flag, value) in all.get(name)? {
        let unknown = || {
            Failure::arguments(format!("context {name:?} has {flag:?}, and may have {}", FLAGS.join(", ")))
        };
        values.fall_back(FLAGS.iter().find(|known| *known == flag).ok_or_else(unknown)?, value);
    }
    Ok(())
}
