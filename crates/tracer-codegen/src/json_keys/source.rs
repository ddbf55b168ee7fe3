//! Reads the types that derive `Serialize` from Rust files, with the keys that serde gives their fields.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use heck::ToKebabCase;
use syn::ext::IdentExt;
use syn::punctuated::Punctuated;
use syn::{Attribute, Expr, ExprLit, Field, Fields, GenericArgument, Item, Lit, Meta, PathArguments, Token, Type};

/// The Rust types that are no object in JSON, by the word for their values.
const SCALARS: [(&str, &[&str]); 6] = [
    ("text", &["String", "Name", "Code"]),
    ("number", &["u8", "u16", "u32", "u64", "usize", "i32", "i64", "f64"]),
    ("boolean", &["bool"]),
    ("time", &["Timestamp"]),
    ("address", &["IpAddr", "SocketAddr"]),
    ("any value", &["Value"]),
];

/// The types by name. A type that cannot be described has an error, which matters only if an output contains the type.
#[derive(Default)]
pub(super) struct JsonTypes(BTreeMap<String, Result<JsonType>>);

/// A struct or an enum.
pub(super) struct JsonType {
    /// The top-level module that defines the type.
    pub(super) module: String,
    pub(super) doc: String,
    pub(super) form: TypeForm,
    pub(super) members: Vec<Member>,
}

#[derive(Clone, Copy)]
pub(super) enum TypeForm {
    Struct,
    Enum,
    /// A struct with one unnamed field, which serde writes as that field.
    Newtype,
}

/// A field or a variant.
pub(super) struct Member {
    /// `None` for a flattened field, whose own keys appear in its place, and for the field of a newtype.
    pub(super) key: Option<String>,
    /// `None` for a variant without a value.
    pub(super) shape: Option<Shape>,
    pub(super) is_optional: bool,
    pub(super) doc: String,
}

/// The form of a JSON value.
pub(super) enum Shape {
    Scalar(&'static str),
    Named(String),
    Nullable(Box<Shape>),
    List(Box<Shape>),
    Map(Box<Shape>),
}

/// The arguments of `#[serde(...)]` that change what is written.
#[derive(Default)]
struct SerdeOptions {
    rename: Option<String>,
    is_kebab_case: bool,
    is_flattened: bool,
    is_optional: bool,
    is_skipped: bool,
}

impl Shape {
    /// Returns the struct or enum in this value.
    pub(super) fn named_type(&self) -> Option<&str> {
        match self {
            Self::Scalar(_) => None,
            Self::Named(name) => Some(name),
            Self::Nullable(inner) | Self::List(inner) | Self::Map(inner) => inner.named_type(),
        }
    }
}

impl JsonTypes {
    pub(super) fn get(&self, name: &str) -> Result<(&str, &JsonType)> {
        match self.0.get_key_value(name) {
            Some((name, Ok(json_type))) => Ok((name, json_type)),
            Some((_, Err(error))) => bail!("cannot describe `{name}`: {error:#}"),
            None => {
                bail!("tracer-api has no type `{name}` that derives Serialize; if it is no object, add it to SCALARS")
            }
        }
    }

    pub(super) fn add_file(&mut self, module: &str, code: &str) -> Result<()> {
        for item in syn::parse_file(code)?.items {
            let (name, attributes, form, members) = match &item {
                Item::Struct(item) => match only_field(&item.fields) {
                    Some(field) => (&item.ident, &item.attrs, TypeForm::Newtype, read_newtype(item, field)),
                    None => (&item.ident, &item.attrs, TypeForm::Struct, read_fields(item)),
                },
                Item::Enum(item) => (&item.ident, &item.attrs, TypeForm::Enum, read_variants(item)),
                _ => continue,
            };
            if !arguments(attributes, "derive")?.iter().any(|derived| last_name(derived.path()) == "Serialize") {
                continue;
            }
            let (module, doc) = (module.to_owned(), read_doc(attributes));
            self.0
                .entry(name.to_string())
                .and_modify(|first| *first = Err(anyhow!("two types have this name")))
                .or_insert(members.map(|members| JsonType { module, doc, form, members }));
        }
        Ok(())
    }

    fn add_path(&mut self, module: &str, path: &Path) -> Result<()> {
        if path.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| self.add_path(module, &entry?.path()))
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            self.add_file(module, &fs::read_to_string(path)?)
        } else {
            Ok(())
        }
    }
}

/// Reads the types of all modules in the source folder of a crate.
pub(super) fn read_folder(folder: &Path) -> Result<JsonTypes> {
    let mut types = JsonTypes::default();
    for entry in fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
        let path = entry?.path();
        let module = path.file_stem().unwrap_or_default().to_string_lossy();
        types.add_path(&module, &path).with_context(|| format!("cannot read {}", path.display()))?;
    }
    Ok(types)
}

/// Returns the field of a newtype, or of a variant of that form.
fn only_field(fields: &Fields) -> Option<&Field> {
    fields.iter().next().filter(|field| fields.len() == 1 && field.ident.is_none())
}

fn read_newtype(item: &syn::ItemStruct, field: &Field) -> Result<Vec<Member>> {
    read_serde_options(&item.attrs)?;
    Ok(vec![Member { key: None, shape: Some(read_shape(&field.ty)?), is_optional: false, doc: String::new() }])
}

fn read_fields(item: &syn::ItemStruct) -> Result<Vec<Member>> {
    let container = read_serde_options(&item.attrs)?;
    let read_field = |field: &Field| {
        let name = field.ident.as_ref().context("a tuple struct has no keys")?;
        read_member(name, &field.attrs, &container, || read_shape(&field.ty).map(Some))
    };
    item.fields.iter().filter_map(|field| read_field(field).transpose()).collect()
}

fn read_variants(item: &syn::ItemEnum) -> Result<Vec<Member>> {
    let container = read_serde_options(&item.attrs)?;
    let read_variant = |variant: &syn::Variant| {
        read_member(&variant.ident, &variant.attrs, &container, || {
            match (&variant.fields, only_field(&variant.fields)) {
                (_, Some(field)) => read_shape(&field.ty).map(Some),
                (Fields::Unit, _) => Ok(None),
                (Fields::Named(_), _) => Ok(Some(Shape::Scalar("object"))),
                (Fields::Unnamed(_), _) => Ok(Some(Shape::Scalar("list"))),
            }
        })
    };
    item.variants.iter().filter_map(|variant| read_variant(variant).transpose()).collect()
}

/// Returns `None` for a member that serde skips.
fn read_member(
    name: &syn::Ident,
    attributes: &[Attribute],
    container: &SerdeOptions,
    read_shape: impl FnOnce() -> Result<Option<Shape>>,
) -> Result<Option<Member>> {
    let SerdeOptions { rename, is_flattened, is_optional, is_skipped, is_kebab_case: _ } =
        read_serde_options(attributes)?;
    if is_skipped {
        return Ok(None);
    }
    let name = name.unraw().to_string();
    let key = rename.unwrap_or_else(|| if container.is_kebab_case { name.to_kebab_case() } else { name });
    Ok(Some(Member {
        key: (!is_flattened).then_some(key),
        shape: read_shape()?,
        is_optional,
        doc: read_doc(attributes),
    }))
}

fn read_shape(rust_type: &Type) -> Result<Shape> {
    let Type::Path(path) = rust_type else { bail!("only a named type can be described") };
    let name = last_name(&path.path);
    let inner = || match path.path.segments.last().map(|segment| &segment.arguments) {
        Some(PathArguments::AngleBracketed(generics)) => match generics.args.last() {
            Some(GenericArgument::Type(inner)) => read_shape(inner),
            _ => bail!("the last argument of `{name}` is no type"),
        },
        _ => bail!("`{name}` has no argument"),
    };
    Ok(match name.as_str() {
        "Box" => inner()?,
        "Option" => Shape::Nullable(Box::new(inner()?)),
        "Vec" | "BTreeSet" => Shape::List(Box::new(inner()?)),
        "BTreeMap" | "Map" => Shape::Map(Box::new(inner()?)),
        name => match SCALARS.iter().find(|(_, names)| names.contains(&name)) {
            Some((word, _)) => Shape::Scalar(word),
            None => Shape::Named(name.to_owned()),
        },
    })
}

/// Fails for an argument that it does not know, because the page could then differ from the JSON.
fn read_serde_options(attributes: &[Attribute]) -> Result<SerdeOptions> {
    let mut options = SerdeOptions::default();
    for argument in arguments(attributes, "serde")? {
        match (last_name(argument.path()).as_str(), text_value(&argument).as_deref()) {
            ("rename", Some(key)) => options.rename = Some(key.to_owned()),
            ("rename_all", Some("kebab-case")) => options.is_kebab_case = true,
            ("flatten", _) => options.is_flattened = true,
            ("skip_serializing_if", _) => options.is_optional = true,
            ("skip" | "skip_serializing", _) => options.is_skipped = true,
            ("default" | "deserialize_with" | "alias" | "deny_unknown_fields" | "transparent", _)
            | ("with", Some("crate::record::time")) => {}
            (unknown, _) => bail!("the generator does not know `#[serde({unknown})]`"),
        }
    }
    Ok(options)
}

/// Returns the arguments of all attributes with this name.
fn arguments(attributes: &[Attribute], name: &str) -> Result<Vec<Meta>> {
    let mut arguments = Vec::new();
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident(name)) {
        arguments.extend(attribute.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)?);
    }
    Ok(arguments)
}

/// Returns a doc comment with each paragraph in one line.
fn read_doc(attributes: &[Attribute]) -> String {
    let comments = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
    let lines: Vec<_> = comments.filter_map(|comment| Some(text_value(&comment.meta)?.trim().to_owned())).collect();
    lines.split(String::is_empty).map(|paragraph| paragraph.join(" ")).collect::<Vec<_>>().join("\n\n")
}

/// Returns the text of `name = "text"`.
fn text_value(meta: &Meta) -> Option<String> {
    match &meta.require_name_value().ok()?.value {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text.value()),
        _ => None,
    }
}

fn last_name(path: &syn::Path) -> String {
    path.segments.last().map_or_default(|segment| segment.ident.to_string())
}
