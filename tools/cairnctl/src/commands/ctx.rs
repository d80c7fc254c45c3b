// SPDX-License-Identifier: Apache-2.0
//! `ctx`: changes and lists the contexts.
//!
//! Owns      what these commands print.
//! Never     connects to a member.

use super::{Call, Command, Run};
use crate::{
    contexts::{Context, Contexts, FLAGS},
    failure::{Failure, Outcome},
    print::{self, Format},
    table,
};

pub const COMMANDS: &[Command] = &[
    Command {
        name: "set",
        arguments: "<name> --endpoints {endpoints} [--cacert FILE] [--cert FILE --key FILE] [--user NAME]",
        about: "Makes or replaces a context",
        flags: &[],
        run: Run::Leaf(|call| {
            Box::pin(async move { change(&call, "saved", |all, name| set(&call, all, name)) })
        }),
    },
    Command {
        name: "use",
        arguments: "<name>",
        about: "Chooses the context of commands that name no endpoints",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(async move { change(&call, "is current", choose) })),
    },
    Command {
        name: "remove",
        arguments: "<name>",
        about: "Removes a context",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(async move { change(&call, "removed", remove) })),
    },
    Command {
        name: "list",
        arguments: "",
        about: "Lists the contexts",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(async move { list(&call) })),
    },
];

fn change(call: &Call, done: &str, change: impl FnOnce(&mut Contexts, &str) -> Outcome) -> Outcome {
    let [name] = call.arguments.as_slice() else {
        return Err(Failure::arguments("give the name of one context"));
    };
    let mut all = Contexts::load()?;
    change(&mut all, name)?;
    all.store()?;
    print::line(format!("Context {name} {done}"))
}

fn set(Call { values, .. }: &Call, all: &mut Contexts, name: &str) -> Outcome {
    if !values.is_set("endpoints") {
        return Err(Failure::arguments("a context needs --endpoints"));
    }
    if values.is_set("password") || values.is_set("auth-jwt-token") || values.text("user").contains(':') {
        return Err(Failure::arguments(
            "a context keeps no secret: commands ask for the password, or read ETCDCTL_PASSWORD",
        ));
    }
    let mut context = Context::new();
    for flag in FLAGS {
        let Some(mut value) = values.given(flag) else { continue };
        if matches!(flag, "cacert" | "cert" | "key") {
            value = std::path::absolute(value)?.display().to_string();
        }
        context.insert(flag.to_owned(), value);
    }
    all.contexts.insert(name.to_owned(), context);
    Ok(())
}

fn choose(all: &mut Contexts, name: &str) -> Outcome {
    all.get(name)?;
    all.current = Some(name.to_owned());
    Ok(())
}

fn remove(all: &mut Contexts, name: &str) -> Outcome {
    all.get(name)?;
    all.contexts.remove(name);
    all.current.take_if(|current| current == name);
    Ok(())
}

fn list(call: &Call) -> Outcome {
    let all = Contexts::load()?;
    let row = |(name, context): (&String, &Context)| {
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
        Format::Simple => rows.iter().try_for_each(|row| print::line(row.join(", "))),
        Format::Table => {
            print::write(table::draw(&["name", "endpoints", "user", "is current"], &rows).as_bytes())
        }
        Format::Json => print::line(serde_json::to_string(&all).expect("texts are JSON")),
        Format::Fields | Format::Protobuf => Err(call.printer.unsupported()),
    }
}
