//! Derives from the source the names of all variants and fields that a `Command` can contain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::visit::Visit;
use syn::{Attribute, Expr, Fields, Item, Lit, Meta, Token};

#[derive(Default)]
pub struct Names {
    /// As `Type.name` or `Type.Variant.name`.
    pub all: BTreeSet<String>,
    /// A serializer is not told these names, because of `untagged` or `flatten`.
    pub hidden: BTreeSet<String>,
    /// The types whose definition was not found.
    pub unknown: Vec<String>,
}

pub fn of_command() -> Names {
    let mut walk = Walk::default();
    read_types(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut walk.types);
    walk.add_type("Command", false);
    walk.names
}

fn read_types(path: &Path, types: &mut BTreeMap<String, Vec<Item>>) {
    if path.is_dir() {
        for entry in path.read_dir().unwrap() {
            read_types(&entry.unwrap().path(), types);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let source = std::fs::read_to_string(path).unwrap();
        let source = source.replace("\ncommands! {", "\n#[derive(Serialize)] enum Command {");
        for item in syn::parse_file(&source).unwrap().items {
            let name = match &item {
                Item::Struct(it) if is_serialized(&it.attrs) => &it.ident,
                Item::Enum(it) if is_serialized(&it.attrs) => &it.ident,
                Item::Type(alias) => &alias.ident,
                _ => continue,
            };
            types.entry(name.to_string()).or_default().push(item);
        }
    }
}

fn is_serialized(attributes: &[Attribute]) -> bool {
    let mut derived = arguments(attributes, "derive");
    derived.any(|it| it.path().segments.last().is_some_and(|name| name.ident == "Serialize"))
}

fn arguments(attributes: &[Attribute], name: &str) -> impl Iterator<Item = Meta> {
    let list = syn::punctuated::Punctuated::<Meta, Token![,]>::parse_terminated;
    let named = attributes.iter().filter(move |attribute| attribute.path().is_ident(name));
    named.flat_map(move |attribute| attribute.parse_args_with(list).unwrap())
}

/// The value of `key` in `#[serde(...)]`. It is empty if the key stands alone.
fn serde_option(attributes: &[Attribute], key: &str) -> Option<String> {
    let argument = arguments(attributes, "serde").find(|it| it.path().is_ident(key))?;
    match argument {
        Meta::NameValue(syn::MetaNameValue {
            value: Expr::Lit(syn::ExprLit { lit: Lit::Str(text), .. }),
            ..
        }) => Some(text.value()),
        _ => Some(String::new()),
    }
}

#[derive(Default)]
struct Walk {
    types: BTreeMap<String, Vec<Item>>,
    seen: BTreeSet<String>,
    names: Names,
}

impl Walk {
    fn add_type(&mut self, name: &str, is_flattened: bool) {
        if !self.seen.insert(name.to_owned()) {
            return;
        }
        let Some(items) = self.types.remove(name) else { return self.add_foreign_type(name) };
        let [item] = &items[..] else { panic!("several stored types have the name {name}") };
        match item {
            Item::Struct(it) => self.add_fields(name, &it.fields, is_flattened),
            Item::Enum(it) => self.add_variants(name, it),
            Item::Type(alias) => self.add_types_in(&alias.ty, is_flattened),
            _ => {}
        }
    }

    /// A type that core does not define. Its names, if it has any, must be listed, too.
    fn add_foreign_type(&mut self, name: &str) {
        match name {
            "Result" => self.names.all.extend(["Result.Ok".to_owned(), "Result.Err".to_owned()]),
            "Option" | "Box" | "Vec" | "VecDeque" | "BTreeMap" | "BTreeSet" | "String" => {}
            // A macro in ids.rs defines these as plain numbers.
            "ClusterId" | "DataId" | "Epoch" | "Incarnation" | "Lsn" | "NodeId" | "Nonce"
            | "Timeline" => {}
            // Numbers, and the modules in a path.
            _ if name.starts_with(char::is_lowercase) => {}
            _ => self.names.unknown.push(name.to_owned()),
        }
    }

    fn add_variants(&mut self, name: &str, item: &syn::ItemEnum) {
        for variant in &item.variants {
            let mut stored = variant.ident.to_string();
            match serde_option(&item.attrs, "rename_all").as_deref() {
                None => {}
                Some("lowercase") => stored.make_ascii_lowercase(),
                Some(other) => panic!("{name}: rename_all = {other:?} is not implemented here"),
            }
            let stored = serde_option(&variant.attrs, "rename").unwrap_or(stored);
            let is_hidden = serde_option(&variant.attrs, "untagged").is_some();
            let owner = format!("{name}.{stored}");
            self.add_fields(&owner, &variant.fields, is_hidden);
            self.add_name(owner, is_hidden);
        }
    }

    fn add_fields(&mut self, owner: &str, fields: &Fields, is_hidden: bool) {
        let is_flattened = |field: &syn::Field| serde_option(&field.attrs, "flatten").is_some();
        let is_hidden = is_hidden || fields.iter().any(is_flattened);
        for field in fields {
            if let Some(ident) = &field.ident {
                let stored = serde_option(&field.attrs, "rename").unwrap_or(ident.to_string());
                self.add_name(format!("{owner}.{stored}"), is_hidden);
            }
            self.add_types_in(&field.ty, is_flattened(field));
        }
    }

    fn add_types_in(&mut self, field_type: &syn::Type, is_flattened: bool) {
        let mut words = Words::default();
        words.visit_type(field_type);
        words.0.iter().for_each(|word| self.add_type(word, is_flattened));
    }

    fn add_name(&mut self, name: String, is_hidden: bool) {
        self.names.hidden.extend(is_hidden.then(|| name.clone()));
        self.names.all.insert(name);
    }
}

#[derive(Default)]
struct Words(Vec<String>);

impl Visit<'_> for Words {
    fn visit_ident(&mut self, ident: &syn::Ident) {
        self.0.push(ident.to_string());
    }
}
