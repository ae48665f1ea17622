//! Checks that the gRPC services remain compatible with the released ones: no field is renamed or gets another type,
//! and the number of a removed field is reserved.
//!
//! `tests/fixtures/v1/descriptors.bin` contains the released definition. `UPDATE_WIRE=1` replaces it, which is
//! permitted only after messages, fields or methods were *added*.

use std::path::PathBuf;

use prost::Message;
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};

fn fixture() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/v1/descriptors.bin")
}

/// Decodes a definition and removes its comments, which do not affect compatibility.
fn without_comments(bytes: &[u8]) -> FileDescriptorSet {
    let mut set = FileDescriptorSet::decode(bytes).expect("a descriptor set");
    for file in &mut set.file {
        file.source_code_info = None;
    }
    set
}

fn incompatibilities(old: &DescriptorProto, new: &DescriptorProto) -> Vec<String> {
    let name = old.name();
    let mut found = Vec::new();
    for field in &old.field {
        let number = field.number();
        match new.field.iter().find(|now| now.number() == number) {
            Some(now) => {
                let same = now.r#type() == field.r#type()
                    && now.label() == field.label()
                    && now.type_name() == field.type_name()
                    && now.name() == field.name();
                if !same {
                    found.push(format!(
                        "{name}.{} = {number} has a new name or type; its name is now {}",
                        field.name(),
                        now.name()
                    ));
                }
            }
            None => {
                let reserved = new
                    .reserved_range
                    .iter()
                    .any(|range| (range.start()..range.end()).contains(&number));
                if !reserved {
                    found.push(format!(
                        "{name}.{} = {number} was removed but not reserved",
                        field.name()
                    ));
                }
            }
        }
    }
    found
}

#[test]
fn released_services_remain_compatible() {
    let now = without_comments(howdah_rpc::DESCRIPTORS);
    if std::env::var_os("UPDATE_WIRE").is_some() {
        std::fs::write(fixture(), now.encode_to_vec()).expect("the fixture can be written");
    }
    let released = without_comments(&std::fs::read(fixture()).expect("the fixture exists"));
    let mut found = Vec::new();
    for file in &released.file {
        let Some(current) = now.file.iter().find(|other| other.name() == file.name()) else {
            found.push(format!("{} was removed", file.name()));
            continue;
        };
        for message in &file.message_type {
            match current.message_type.iter().find(|other| other.name() == message.name()) {
                Some(other) => found.extend(incompatibilities(message, other)),
                None => found.push(format!("message {} was removed", message.name())),
            }
        }
        for service in &file.service {
            let other = current.service.iter().find(|other| other.name() == service.name());
            let methods = other.map(|other| other.method.as_slice()).unwrap_or_default();
            for method in &service.method {
                if !methods.iter().any(|other| other == method) {
                    found.push(format!(
                        "{}.{} was changed or removed",
                        service.name(),
                        method.name()
                    ));
                }
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn renamed_and_removed_fields_are_detected() {
    let released = without_comments(howdah_rpc::DESCRIPTORS);
    let message = released
        .file
        .iter()
        .flat_map(|file| &file.message_type)
        .find(|message| message.field.len() > 1);
    let old = message.expect("a message with two fields").clone();
    let mut new = old.clone();
    let first = new.field[0].name().to_owned();
    new.field[1].name = Some(first);
    assert!(!incompatibilities(&old, &new).is_empty());
    new = old.clone();
    new.field.pop();
    assert!(!incompatibilities(&old, &new).is_empty());
}

/// String fields of the messages between members. They contain names, addresses, states and settings.
const IDENTIFIERS: [&str; 19] = [
    "scope",
    "source",
    "member",
    "address",
    "leader_address",
    "state",
    "data_dir",
    "replication_state",
    "pending_restart",
    "user",
    "application_name",
    "client_addr",
    "sync_state",
    "applied",
    "needs_restart",
    "needs_howdah_restart",
    "ignored",
    // The name and the value of an entry of a map.
    "key",
    "value",
];

/// Texts that say why a member could not do what it was asked.
const TEXTS: [&str; 3] =
    ["TaskResponse.error", "CheckUpgradeResponse.error", "ReloadResponse.reason"];

/// Apart from `TEXTS`, members exchange typed facts, and each member makes the texts that it shows. The wording of a
/// text can therefore be corrected without changing what members exchange.
#[test]
fn members_exchange_no_sentences() {
    let set = FileDescriptorSet::decode(howdah_rpc::DESCRIPTORS).expect("a descriptor set");
    let internal = set
        .file
        .iter()
        .filter(|file| ["howdah.raft.v1", "howdah.peer.v1"].contains(&file.package()));
    let messages: Vec<_> = internal
        .flat_map(|file| &file.message_type)
        .flat_map(|message| std::iter::once(message).chain(&message.nested_type))
        .collect();
    assert!(messages.len() > 10, "the descriptors lack the internal services");
    for message in messages {
        for field in message.field.iter().filter(|field| field.r#type() == Type::String) {
            let name = format!("{}.{}", message.name(), field.name());
            let known = IDENTIFIERS.contains(&field.name()) || TEXTS.contains(&name.as_str());
            assert!(known, "{name} is a string: send a typed fact, or add a name to IDENTIFIERS");
        }
    }
}
