// SPDX-License-Identifier: Apache-2.0
//! Generates the messages, the client and the servers of Cairn's own services.
//!
//! Owns      the attributes that give the facts their form in JSON.
//! Holds     each message can get new fields, and the server's trait new methods, without breaking code that uses them.
//! Never     runs `protoc`: `protox` compiles the file.

const FILES: [&str; 4] = ["certificates.proto", "history.proto", "insight.proto", "settings.proto"];
/// The messages with keys as bytes. The commands give these their form in JSON.
const NOT_SERIALIZED: [&str; 9] =
    ["Usage", "Revisions", "AuditQuery", "Change", "Access", "State", "Base", "Times", "Sign"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    FILES.iter().for_each(|file| println!("cargo::rerun-if-changed={file}"));
    let set = protox::compile(FILES, ["."])?;
    let mut builder = tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .emit_rerun_if_changed(false)
        .generate_default_stubs(true)
        .enum_attribute(".", r#"#[derive(serde::Serialize)] #[serde(rename_all = "kebab-case")]"#);
    for message in set.file.iter().flat_map(|file| &file.message_type) {
        if NOT_SERIALIZED.iter().any(|start| message.name().starts_with(start)) {
            continue;
        }
        let path = format!(".cairnpb.{}", message.name());
        builder = builder.message_attribute(&path, "#[derive(serde::Serialize)]");
        for field in message.field.iter().filter(|field| field.r#type().as_str_name() == "TYPE_ENUM") {
            let name = field.type_name().trim_start_matches(".cairnpb.");
            let attribute = format!(r#"#[serde(serialize_with = "crate::serialize_enum::<{name}, _>")]"#);
            builder = builder.field_attribute(format!("{path}.{}", field.name()), attribute);
        }
    }
    Ok(builder.compile_fds(set)?)
}
