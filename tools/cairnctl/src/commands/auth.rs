// SPDX-License-Identifier: Apache-2.0
//! `auth`, `user` and `role`: users and their permissions.
//!
//! Holds     a password is typed unseen, or comes from standard input; it is never printed.

use super::{CommandAction, CommandSpec, Invocation, certificate};
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::{FlagSpec, switch, text},
    json::{Array, Base64, Object},
    print::{self, FieldLines, OutputFormat, with_header},
    program::stands_in,
    raw,
    text::quoted,
};
use cairn_proto::{
    authpb::{Permission, UserAddOptions, permission::Type},
    errors, etcdserverpb as pb,
    keys::end_of_prefix,
};
use std::io::BufRead as _;

const INTERACTIVE: FlagSpec = FlagSpec::new(
    "interactive",
    crate::flags::FlagKind::Switch,
    "true",
    "Read password from stdin instead of interactive terminal",
);

/// A command without flags.
macro_rules! command {
    ($name:literal, $arguments:literal, $about:literal, $run:expr) => {
        command!($name, $arguments, $about, &[], $run)
    };
    ($name:literal, $arguments:literal, $about:literal, $flags:expr, $run:expr) => {
        CommandSpec {
            name: $name,
            arguments: $arguments,
            about: $about,
            flags: $flags,
            run: CommandAction::Leaf(|call| Box::pin($run(call))),
        }
    };
}

pub(super) const AUTH: &[CommandSpec] = &[
    command!("enable", "", "Enables authentication", enable),
    command!("disable", "", "Disables authentication", disable),
    command!("status", "", "Returns authentication status", status),
];

pub(super) const USER: &[CommandSpec] = &[
    command!(
        "add",
        "<user name or user:password> [options]",
        "Adds a new user",
        &[
            INTERACTIVE,
            text("new-user-password", "", "Supply password from the command line flag"),
            switch("no-password", "Create a user without password (CN based auth only)"),
            certificate::user::WITH_CERTIFICATE,
            certificate::user::DIR,
            certificate::user::TTL,
        ],
        user_add
    ),
    command!("delete", "<user name>", "Deletes a user", user_delete),
    command!(
        "get",
        "<user name> [options]",
        "Gets detailed information of a user",
        &[switch("detail", "Show permissions of roles granted to the user")],
        user_get
    ),
    command!("list", "", "Lists all users", user_list),
    command!("passwd", "<user name> [options]", "Changes password of user", &[INTERACTIVE], user_password),
    command!("grant-role", "<user name> <role name>", "Grants a role to a user", user_grant),
    command!("revoke-role", "<user name> <role name>", "Revokes a role from a user", user_revoke),
];

pub(super) const ROLE: &[CommandSpec] = &[
    command!("add", "<role name>", "Adds a new role", role_add),
    command!("delete", "<role name>", "Deletes a role", role_delete),
    command!("get", "<role name>", "Gets detailed information of a role", role_get),
    command!("list", "", "Lists all roles", role_list),
    command!(
        "grant-permission",
        "[options] <role name> <permission type> <key> [endkey]",
        "Grants a key to a role",
        super::RANGE,
        role_grant
    ),
    command!(
        "revoke-permission",
        "[options] <role name> <key> [endkey]",
        "Revokes a key from a role",
        super::RANGE,
        role_revoke
    ),
];

/// Prints the sentence of a change, or its header.
fn print_done(
    call: &Invocation,
    sentence: String,
    header: Option<&pb::ResponseHeader>,
    message: &impl prost::Message,
) -> Outcome {
    match call.printer.format {
        OutputFormat::Simple => print::line(sentence),
        OutputFormat::Json => print::line(with_header(header)),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, header);
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(message),
        OutputFormat::Table => Err(call.printer.unsupported()),
    }
}

fn no_arguments(call: &Invocation, needs: &str) -> Outcome {
    if call.arguments.is_empty() { Ok(()) } else { Err(Failure::arguments(needs)) }
}

fn one_argument<'a>(call: &'a Invocation, needs: &str) -> Outcome<&'a str> {
    match call.arguments.as_slice() {
        [name] => Ok(name),
        _ => Err(Failure::arguments(needs)),
    }
}

fn two_arguments<'a>(call: &'a Invocation, needs: &str) -> Outcome<(&'a str, &'a str)> {
    match call.arguments.as_slice() {
        [first, second] => Ok((first, second)),
        _ => Err(Failure::arguments(needs)),
    }
}

async fn enable(call: Invocation) -> Outcome {
    no_arguments(&call, "auth enable command does not accept any arguments")?;
    let client = call.client().await?;
    let enabled = client.soon(client.auth().auth_enable(pb::AuthEnableRequest {})).await;
    match enabled {
        // The user root may lack the role: it is made and granted, as etcdctl does it.
        Err(error) if error.text == "etcdserver: root user does not have root role" => {
            let role = pb::AuthRoleAddRequest { name: "root".into() };
            match client.soon(client.auth().role_add(role)).await {
                Err(error) if error.text != "etcdserver: role name already exists" => return Err(error),
                _ => {}
            }
            let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
            client.soon(client.auth().user_grant_role(grant)).await?;
            client.soon(client.auth().auth_enable(pb::AuthEnableRequest {})).await?
        }
        other => other?,
    };
    print::line("Authentication Enabled")
}

async fn disable(call: Invocation) -> Outcome {
    no_arguments(&call, "auth disable command does not accept any arguments")?;
    let client = call.client().await?;
    client.soon(client.auth().auth_disable(pb::AuthDisableRequest {})).await?;
    print::line("Authentication Disabled")
}

async fn status(call: Invocation) -> Outcome {
    no_arguments(&call, "auth status command does not accept any arguments")?;
    let client = call.client().await?;
    let response = client.soon(client.auth().auth_status(pb::AuthStatusRequest {})).await?;
    match call.printer.format {
        OutputFormat::Simple => print::line(format!(
            "Authentication Status: {}\nAuthRevision: {}",
            response.enabled, response.auth_revision
        )),
        OutputFormat::Json => print::line(
            with_header(response.header.as_ref())
                .optional("enabled", response.enabled)
                .optional("authRevision", response.auth_revision),
        ),
        OutputFormat::Protobuf => print::protobuf(&response),
        _ => Err(call.printer.unsupported()),
    }
}

/// A new password: typed twice, or the first line of standard input without the whitespace around it.
fn new_password(call: &Invocation, user: &str) -> Outcome<String> {
    if !call.values.switch("interactive") {
        let mut line = String::new();
        std::io::stdin().lock().read_line(&mut line)?;
        let password = line.trim();
        // etcdctl takes an empty file, and anybody can then log in as that user.
        if password.is_empty() && !stands_in() {
            return Err(Failure::arguments(
                "standard input is empty, so the password would be too: give one, or add the user with --no-password",
            ));
        }
        return Ok(password.to_owned());
    }
    let password = print::ask_password(&format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    if print::ask_password(&format!("Type password of {user} again for confirmation: "))? != password {
        return Err(Failure::arguments("given passwords are different"));
    }
    Ok(password)
}

async fn user_add(call: Invocation) -> Outcome {
    let argument = one_argument(&call, "user add command requires user name as its argument")?;
    let with_certificate = certificate::user::is_wanted(&call.values)?;
    let has_password = call.values.is_set("new-user-password") || argument.contains(':');
    let no_password = call.values.switch("no-password") || (with_certificate && !has_password);
    let (name, password) = if no_password {
        (argument, String::new())
    } else if call.values.is_set("new-user-password") {
        (argument, call.values.text("new-user-password").to_owned())
    } else if let Some((name, password)) = argument.split_once(':') {
        (name, password.to_owned())
    } else {
        (argument, new_password(&call, argument)?)
    };
    if name.is_empty() {
        return Err(Failure::arguments("empty user name is not allowed"));
    }
    let client = call.client().await?;
    let request = pb::AuthUserAddRequest {
        name: name.to_owned(),
        password,
        options: Some(UserAddOptions { no_password }),
        ..pb::AuthUserAddRequest::default()
    };
    if with_certificate {
        return certificate::user::add_user(&call, &client, request).await;
    }
    let response = client.with_long_timeout().soon(client.auth().user_add(request)).await?;
    print_done(&call, format!("User {name} created"), response.header.as_ref(), &response)
}

async fn user_delete(call: Invocation) -> Outcome {
    let name = one_argument(&call, "user delete command requires user name as its argument")?.to_owned();
    let client = call.client().await?;
    let request = pb::AuthUserDeleteRequest { name: name.clone() };
    let response = client.with_long_timeout().soon(client.auth().user_delete(request)).await?;
    print_done(&call, format!("User {name} deleted"), response.header.as_ref(), &response)
}

async fn user_get(call: Invocation) -> Outcome {
    let name = one_argument(&call, "user get command requires user name as its argument")?.to_owned();
    let client = call.client().await?;
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let response = client.with_long_timeout().soon(client.auth().user_get(request)).await?;
    if call.values.switch("detail") {
        print::line(format!("User: {name}"))?;
        for role in &response.roles {
            print::line("")?;
            print_role(&call, &client, role).await?;
        }
        return Ok(());
    }
    match call.printer.format {
        OutputFormat::Simple => {
            let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
            print::line(format!("User: {name}\nRoles:{roles}"))
        }
        OutputFormat::Json => {
            print::line(with_header(response.header.as_ref()).optional("roles", &response.roles))
        }
        OutputFormat::Protobuf => print::protobuf(&response),
        _ => Err(call.printer.unsupported()),
    }
}

async fn user_list(call: Invocation) -> Outcome {
    no_arguments(&call, "user list command requires no arguments")?;
    let client = call.client().await?;
    let response =
        client.with_long_timeout().soon(client.auth().user_list(pb::AuthUserListRequest {})).await?;
    names(&call, "users", response.header.as_ref(), &response.users, &response)
}

fn names(
    call: &Invocation,
    what: &str,
    header: Option<&pb::ResponseHeader>,
    names: &[String],
    message: &impl prost::Message,
) -> Outcome {
    match call.printer.format {
        OutputFormat::Simple => {
            print::write(names.iter().map(|name| format!("{name}\n")).collect::<String>().as_bytes())
        }
        OutputFormat::Json => print::line(with_header(header).optional(what, names)),
        OutputFormat::Fields if what == "roles" => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, header);
            let roles: String = names.iter().map(|name| format!(" {}", quoted(name.as_bytes()))).collect();
            print::line(format!("{}\"Roles\" :{roles}", fields.0))
        }
        OutputFormat::Protobuf => print::protobuf(message),
        _ => Err(call.printer.unsupported()),
    }
}

async fn user_password(call: Invocation) -> Outcome {
    let name = one_argument(&call, "user passwd command requires user name as its argument")?.to_owned();
    let password = new_password(&call, &name)?;
    let client = call.client().await?;
    let login = pb::AuthenticateRequest { name: name.clone(), password: password.clone() };
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let response = client.with_long_timeout().soon(client.auth().user_change_password(request)).await?;
    // As etcd does, a member reports success for a user without a password, and sets none. Only a login tells.
    if !stands_in()
        && let Err(failure) = client.soon(client.auth().authenticate(login)).await
        && failure.is(errors::NO_PASSWORD_USER)
    {
        return Err(Failure::error(
            "this user was made without a password, and cannot get one: add another user with its roles",
        ));
    }
    print_done(&call, "Password updated".into(), response.header.as_ref(), &response)
}

async fn user_grant(call: Invocation) -> Outcome {
    let (user, role) =
        two_arguments(&call, "user grant command requires user name and role name as its argument")?;
    let client = call.client().await?;
    let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    let response = client.with_long_timeout().soon(client.auth().user_grant_role(request)).await?;
    print_done(&call, format!("Role {role} is granted to user {user}"), response.header.as_ref(), &response)
}

async fn user_revoke(call: Invocation) -> Outcome {
    let (user, role) =
        two_arguments(&call, "user revoke-role requires user name and role name as its argument")?;
    let client = call.client().await?;
    let request = pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() };
    let response = client.with_long_timeout().soon(client.auth().user_revoke_role(request)).await?;
    print_done(&call, format!("Role {role} is revoked from user {user}"), response.header.as_ref(), &response)
}

async fn role_add(call: Invocation) -> Outcome {
    let name = one_argument(&call, "role add command requires role name as its argument")?.to_owned();
    let client = call.client().await?;
    let request = pb::AuthRoleAddRequest { name: name.clone() };
    let response = client.with_long_timeout().soon(client.auth().role_add(request)).await?;
    print_done(&call, format!("Role {name} created"), response.header.as_ref(), &response)
}

async fn role_delete(call: Invocation) -> Outcome {
    let role = one_argument(&call, "role delete command requires role name as its argument")?.to_owned();
    let client = call.client().await?;
    let request = pb::AuthRoleDeleteRequest { role: role.clone() };
    let response = client.with_long_timeout().soon(client.auth().role_delete(request)).await?;
    print_done(&call, format!("Role {role} deleted"), response.header.as_ref(), &response)
}

async fn role_list(call: Invocation) -> Outcome {
    no_arguments(&call, "role list command requires no arguments")?;
    let client = call.client().await?;
    let response =
        client.with_long_timeout().soon(client.auth().role_list(pb::AuthRoleListRequest {})).await?;
    names(&call, "roles", response.header.as_ref(), &response.roles, &response)
}

async fn role_get(call: Invocation) -> Outcome {
    let name = one_argument(&call, "role get command requires role name as its argument")?;
    print_role(&call, &call.client().await?, name).await
}

async fn print_role(call: &Invocation, client: &Client, name: &str) -> Outcome {
    let request = pb::AuthRoleGetRequest { role: name.to_owned() };
    let response = client.with_long_timeout().soon(client.auth().role_get(request)).await?;
    match call.printer.format {
        OutputFormat::Simple => print::write(format_role(name, &response.perm).as_bytes()),
        OutputFormat::Json => {
            let permission = |permission: &Permission| {
                Object::new()
                    .optional("permType", permission.perm_type)
                    .field("key", Base64(&permission.key))
                    .optional("range_end", Base64(&permission.range_end))
            };
            print::line(
                with_header(response.header.as_ref())
                    .optional("perm", Array(response.perm.iter().map(permission))),
            )
        }
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, response.header.as_ref());
            for permission in &response.perm {
                fields.add("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
                fields.add("Key", quoted(&permission.key));
                fields.add("RangeEnd", quoted(&permission.range_end));
            }
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(&response),
        OutputFormat::Table => Err(call.printer.unsupported()),
    }
}

/// A role with what may be read and what written. The role root may do everything, and has no permissions.
fn format_role(name: &str, permissions: &[Permission]) -> String {
    let section = |title: &str, allowed: [Type; 2]| {
        let mut out = format!("{title}:\n");
        if name == "root" && permissions.is_empty() {
            out.push_str("\t[, <open ended>\n");
        }
        for permission in permissions.iter().filter(|permission| allowed.contains(&permission.perm_type())) {
            out.push_str(&format!("\t{}\n", format_range(&permission.key, &permission.range_end)));
        }
        out
    };
    let read = section("KV Read", [Type::Read, Type::Readwrite]);
    format!("Role {name}\n{read}{}", section("KV Write", [Type::Write, Type::Readwrite]))
}

fn format_range(key: &[u8], end: &[u8]) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match end {
        b"" => text(key),
        b"\0" => format!("[{}, <open ended>", text(key)),
        end if end_of_prefix(key) == end => format!("[{}, {}) (prefix {})", text(key), text(end), text(key)),
        end => format!("[{}, {})", text(key), text(end)),
    }
}

/// Key and end of a permission.
fn permitted(call: &Invocation, key: &str, end: Option<&str>) -> Outcome<(Vec<u8>, Vec<u8>)> {
    let prefix = call.values.switch("prefix");
    let from = call.values.switch("from-key");
    if prefix && from {
        return Err(Failure::arguments("--from-key and --prefix flags are mutually exclusive"));
    }
    let has_end = end.is_some_and(|end| !end.is_empty());
    if has_end && (prefix || from) {
        let flag = if prefix { "--prefix" } else { "--from-key" };
        return Err(Failure::arguments(format!("unexpected endkey argument with {flag} flag")));
    }
    let key = &raw::bytes(if key.is_empty() { "\0" } else { key })[..];
    Ok(match (prefix, from) {
        (true, _) | (_, true) if key == b"\0" => (key.to_vec(), vec![0]),
        (true, _) => (key.to_vec(), end_of_prefix(key)),
        (_, true) => (key.to_vec(), vec![0]),
        _ => (key.to_vec(), raw::bytes(end.unwrap_or_default())),
    })
}

async fn role_grant(call: Invocation) -> Outcome {
    let (role, kind, key, end) = match call.arguments.as_slice() {
        [role, kind, key] => (role, kind, key, None),
        [role, kind, key, end] => (role, kind, key, Some(end.as_str())),
        _ => {
            return Err(Failure::arguments(
                "role grant command requires role name, permission type, and key [endkey] as its argument",
            ));
        }
    };
    let perm_type = match kind.to_lowercase().as_str() {
        "read" => Type::Read,
        "write" => Type::Write,
        "readwrite" => Type::Readwrite,
        _ => return Err(Failure::arguments(format!("invalid permission type: {kind}"))),
    };
    let (key, range_end) = permitted(&call, key, end)?;
    let permission = Permission { perm_type: perm_type as i32, key: key.into(), range_end: range_end.into() };
    let client = call.client().await?;
    let request = pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm: Some(permission) };
    let response = client.with_long_timeout().soon(client.auth().role_grant_permission(request)).await?;
    print_done(&call, format!("Role {role} updated"), response.header.as_ref(), &response)
}

async fn role_revoke(call: Invocation) -> Outcome {
    let (role, key, end) = match call.arguments.as_slice() {
        [role, key] => (role, key, None),
        [role, key, end] => (role, key, Some(end.as_str())),
        _ => {
            return Err(Failure::arguments(
                "role revoke-permission command requires role name and key [endkey] as its argument",
            ));
        }
    };
    let typed = key;
    let (key, range_end) = permitted(&call, key, end)?;
    let what = match range_end.as_slice() {
        b"" => format!("key {typed}"),
        end => format!(
            "range {}",
            format_range(typed.as_bytes(), end).split(" (prefix").next().unwrap_or_default()
        ),
    };
    let client = call.client().await?;
    let request = pb::AuthRoleRevokePermissionRequest {
        role: role.clone(),
        key: key.into(),
        range_end: range_end.into(),
    };
    let response = client.with_long_timeout().soon(client.auth().role_revoke_permission(request)).await?;
    let sentence = format!("Permission of {what} is revoked from role {role}");
    print_done(&call, sentence, response.header.as_ref(), &response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_is_shown_with_its_ranges() {
        let permission = |kind: Type, key: &'static [u8], end: &'static [u8]| Permission {
            perm_type: kind as i32,
            key: key.into(),
            range_end: end.into(),
        };
        let permissions = [
            permission(Type::Read, b"k", b""),
            permission(Type::Readwrite, b"pre/", b"pre0"),
            permission(Type::Write, b"x", b"\0"),
        ];
        let wanted = "Role r\nKV Read:\n\tk\n\t[pre/, pre0) (prefix pre/)\nKV Write:\n\t[pre/, pre0) (prefix pre/)\n\t\
                      [x, <open ended>\n";
        assert_eq!(format_role("r", &permissions), wanted);
    }
}
