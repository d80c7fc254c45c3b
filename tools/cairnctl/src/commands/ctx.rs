// SPDX-License-Identifier: Apache-2.0
//! `ctx`: changes and lists the contexts.

use super::{CommandAction, CommandSpec, Invocation, settings};
use crate::{
    contexts::{ContextFile, ContextValues, FLAGS},
    failure::{Failure, Outcome},
    flags::switch,
    print::{self, OutputFormat},
};
use cairn_cli::table::boxed;
use std::collections::BTreeSet;

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "set",
        arguments: "<name> --endpoints {endpoints} [--cacert FILE] [--cert FILE --key FILE] [--user NAME]",
        about: "Creates or replaces a context",
        flags: &[switch("merge", "Keep the context's existing settings unless they are given here")],
        run: CommandAction::Leaf(|call| {
            Box::pin(async move { change(&call, "saved", |all, name| set(&call, all, name)) })
        }),
    },
    CommandSpec {
        name: "use",
        arguments: "<name>",
        about: "Sets the current context, used when no endpoints are given",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(async move { change(&call, "is current", choose) })),
    },
    CommandSpec {
        name: "remove",
        arguments: "<name>",
        about: "Removes a context",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(async move { change(&call, "removed", remove) })),
    },
    CommandSpec {
        name: "list",
        arguments: "",
        about: "Lists the contexts",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(async move { list(&call) })),
    },
];

fn change(call: &Invocation, done: &str, change: impl FnOnce(&mut ContextFile, &str) -> Outcome) -> Outcome {
    let [name] = call.arguments.as_slice() else {
        return Err(Failure::arguments("give the name of one context"));
    };
    let mut all = ContextFile::load()?;
    change(&mut all, name)?;
    all.store()?;
    print::line(format!("Context {name} {done}"))
}

fn set(Invocation { values, .. }: &Invocation, all: &mut ContextFile, name: &str) -> Outcome {
    let before = all.contexts.get(name).cloned().unwrap_or_default();
    let mut context = if values.switch("merge") { before.clone() } else { ContextValues::new() };
    if !values.is_set("endpoints") && !context.contains_key("endpoints") {
        return Err(Failure::arguments("a context needs --endpoints"));
    }
    if values.is_set("password") || values.is_set("auth-jwt-token") || values.text("user").contains(':') {
        return Err(Failure::arguments(
            "a context keeps no secret: commands ask for the password, or read ETCDCTL_PASSWORD",
        ));
    }
    for flag in FLAGS {
        let Some(mut value) = values.explicit(flag) else { continue };
        if matches!(flag, "cacert" | "cert" | "key") {
            value = std::path::absolute(value)?.display().to_string();
        }
        if settings::variable(flag).is_some() {
            eprintln!("Note: context {name} takes --{flag} from {}", settings::variable_name(flag));
        }
        context.insert(flag.to_owned(), value);
    }
    let dropped: Vec<_> = before.iter().filter(|(flag, _)| !context.contains_key(*flag)).collect();
    if !dropped.is_empty() {
        eprintln!("Warning: context {name} loses these settings, which --merge would have kept:");
        dropped.iter().for_each(|(flag, value)| eprintln!("  --{flag}={value}"));
    }
    all.contexts.insert(name.to_owned(), context);
    Ok(())
}

fn choose(all: &mut ContextFile, name: &str) -> Outcome {
    all.get(name)?;
    all.current = Some(name.to_owned());
    Ok(())
}

fn remove(all: &mut ContextFile, name: &str) -> Outcome {
    all.get(name)?;
    all.contexts.remove(name);
    all.current.take_if(|current| current == name);
    Ok(())
}

fn list(call: &Invocation) -> Outcome {
    let all = ContextFile::load()?;
    let names: BTreeSet<&String> = all.contexts.keys().chain(&all.current).collect();
    names.iter().filter_map(|name| all.fault_of(name)).for_each(|fault| eprintln!("Warning: {fault}"));
    let row = |(name, context): (&String, &ContextValues)| {
        let value = |flag| context.get(flag).cloned().unwrap_or_default();
        vec![
            name.clone(),
            value("endpoints"),
            value("user"),
            (all.current.as_ref() == Some(name)).to_string(),
        ]
    };
    let rows: Vec<_> = all.contexts.iter().map(row).collect();
    match call.printer.format {
        OutputFormat::Simple => rows.iter().try_for_each(|row| print::line(row.join(", "))),
        OutputFormat::Table => {
            let draw = if print::is_for_a_person(&call.values) { print::fitted_table } else { boxed };
            print::write(draw(&["name", "endpoints", "user", "is current"], &rows).as_bytes())
        }
        OutputFormat::Json => print::line(serde_json::to_string(&all).expect("texts are JSON")),
        OutputFormat::Fields | OutputFormat::Protobuf => Err(call.printer.unsupported()),
    }
}
