//! Values of extension types, encoded like Redis's module values.
//!
//! ```text
//! body  := module id: length | field* | 0
//! id    := nine characters of six bits each | encoding version: ten bits
//! field := 1 or 2, and an integer as a length | 3, and an f32 | 4, and an f64 | 5, and a string
//! ```
//!
//! The fields of the value's main part (its *head*) come first, followed by the number and bytes of each page. A Bloom
//! filter in Valkey's layout uses Valkey's fields instead.

use std::any::Any;
use std::borrow::Cow;

use super::input::Input;
use super::output::Output;
use crate::codec::DecodeError;
use crate::storage::extension::ExtensionObject;
use crate::types::EXTENSIONS;
use crate::types::bloom::{Filter, VALKEY_RDB};
use crate::types::extension::{Extension, ExtensionType, Malformed, RdbField, RdbFields};
use crate::types::json::Document;

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

fn module_id((name, version): (&str, u16)) -> u64 {
    let digit = |byte| ALPHABET.iter().position(|&it| it == byte).expect("RDB names use this alphabet") as u64;
    name.bytes().fold(0, |id, byte| id << 6 | digit(byte)) << VERSION_BITS | u64::from(version)
}

fn has_name(id: u64, name: &str) -> bool {
    module_id((name, 0)) >> VERSION_BITS == id >> VERSION_BITS
}

/// Describes a value whose module ID matches none of kvorum's types.
pub(super) fn describe_foreign(id: u64) -> &'static str {
    if has_name(id, "MBbloom--") { "a Bloom filter in Redis's undocumented format" } else { "a module value" }
}

/// Returns the name that a module has given to its data type.
pub(super) fn name_of(id: u64) -> String {
    (0..9)
        .rev()
        .map(|digit| char::from(ALPHABET[(id >> (VERSION_BITS + 6 * digit)) as usize % ALPHABET.len()]))
        .collect()
}

/// Returns the text of a JSON document in the encoding that Valkey writes, given the value's body.
pub(super) fn json_text(body: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut input = Input::new(body, "value");
    if input.length().ok()? != module_id(Document::IDENTITY.rdb) {
        return None;
    }
    if let RdbField::String(text) = load_field(&mut input).ok()?? { Some(text) } else { None }
}

pub(super) fn is_valkey_filter(id: u64) -> bool {
    id == module_id(VALKEY_RDB)
}

pub(super) fn valkey_filter(object: &ExtensionObject) -> Option<&Filter> {
    (&*object.head as &dyn Any).downcast_ref::<Filter>().filter(|filter| filter.has_valkey_layout())
}

/// Returns the extension type for a module ID. The encoding version is ignored, except for Valkey's Bloom filter.
pub(super) fn type_of(id: u64) -> Option<&'static ExtensionType> {
    let id = if is_valkey_filter(id) { module_id(Filter::IDENTITY.rdb) } else { id };
    EXTENSIONS.iter().find(|entry| has_name(id, entry.identity.rdb.0))
}

pub(super) fn save(object: &ExtensionObject, out: &mut Output<'_>) {
    if let Some(fields) = valkey_filter(object).and_then(|filter| filter.to_valkey(&object.pages)) {
        out.length(module_id(VALKEY_RDB));
        fields.into_iter().for_each(|field| save_field(&field, out));
        return out.length(END);
    }
    out.length(module_id(object.head.identity().rdb));
    let pages = object.pages.iter();
    let pages = pages.flat_map(|(number, page)| [RdbField::Integer((*number).into()), RdbField::String(page.into())]);
    object.head.rdb_fields().iter().for_each(|field| save_field(field, out));
    pages.for_each(|field| save_field(&field, out));
    out.length(END);
}

fn save_field(field: &RdbField<'_>, out: &mut Output<'_>) {
    match field {
        RdbField::Integer(number) => {
            out.length(UNSIGNED);
            out.length(*number);
        }
        RdbField::Double(number) => {
            out.length(DOUBLE);
            out.raw(&number.to_le_bytes());
        }
        RdbField::String(string) => {
            out.length(STRING);
            out.string(string);
        }
    }
}

pub(super) fn load(input: &mut Input<'_>) -> Result<ExtensionObject, DecodeError> {
    let id = input.length()?;
    let entry = type_of(id).ok_or_else(|| input.error("a value of a module"))?;
    let mut damage = None;
    let mut fields = std::iter::from_fn(|| load_field(input).map_err(|error| damage = Some(error)).ok()?).fuse();
    let object = if is_valkey_filter(id) {
        let object =
            Filter::from_valkey(&mut fields).map(|(head, pages)| ExtensionObject { head: Box::new(head), pages });
        object.ok_or(Malformed("a Bloom filter in Valkey's format that is malformed or exceeds a limit"))
    } else {
        object_of(entry, (id % (1 << VERSION_BITS)) as u16, &mut fields)
    };
    damage.map_or(object.map_err(|Malformed(reason)| input.error(reason)), Err)
}

fn object_of(
    entry: &ExtensionType,
    version: u16,
    fields: &mut RdbFields<'_, '_>,
) -> Result<ExtensionObject, Malformed> {
    let mut object = ExtensionObject::new((entry.from_rdb)(version, fields)?);
    loop {
        match (fields.next(), fields.next()) {
            (Some(RdbField::Integer(number)), Some(RdbField::String(page))) => object.push_page(number, page.into())?,
            (None, _) => return Ok(object),
            _ => return Err(Malformed("data after a module value")),
        }
    }
}

fn load_field<'a>(input: &mut Input<'a>) -> Result<Option<RdbField<'a>>, DecodeError> {
    Ok(Some(match input.length()? {
        END => return Ok(None),
        SIGNED | UNSIGNED => RdbField::Integer(input.length()?),
        FLOAT => RdbField::Double(f32::from_le_bytes(input.array()?).into()),
        DOUBLE => RdbField::Double(f64::from_le_bytes(input.array()?)),
        STRING => RdbField::String(input.string()?),
        _ => return Err(input.error("unknown module data encoding")),
    }))
}
