//! The columns of result rows, and the origins of their values.

use crate::search::arguments::Arguments;
use crate::search::error::{Result, invalid, quoted};
use crate::search::schema::definition::Definition;
use crate::search::schema::field::Kind;

const COLUMNS_MAX: usize = 4096;
const COLUMNS_MAX_BYTES: usize = 2 << 20;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Origin {
    Key,
    Score,
    /// The vector distance with this alias.
    Distance(Vec<u8>),
    /// A field's sort value, read from the index.
    Indexed(usize),
    /// A hash field or JSON path, read from the stored document.
    Stored(Vec<u8>),
    /// Like `Stored`, converted to a number if possible.
    Number(Vec<u8>),
    /// Like `Stored`, for sorting and arithmetic: a JSON number is a number, and only the first match is used.
    Operand(Vec<u8>),
    /// A score of FT.HYBRID, as an index into `Scores`.
    Fused(usize),
    Computed,
}

impl Origin {
    /// Resolves a name as a schema field, as `__key`, or else as an arbitrary hash field or JSON path.
    pub(super) fn of(index: &Definition, name: &[u8], has_numbers: bool) -> Self {
        match index.field(name).map(|field| &index.fields[field]) {
            Some(field) if field.kind == Kind::Numeric && has_numbers => Self::Number(field.path.clone()),
            Some(field) => Self::Stored(field.path.clone()),
            None if name == b"__key" => Self::Key,
            None => Self::Stored(name.to_vec()),
        }
    }

    pub(super) fn path(&self) -> Option<&[u8]> {
        if let Self::Stored(path) | Self::Number(path) | Self::Operand(path) = self { Some(path) } else { None }
    }
}

/// The name and origin of each column. Columns without a name are omitted from the reply.
#[derive(Clone, Default)]
pub(super) struct Columns(pub(super) Vec<(Option<Vec<u8>>, Origin)>);

/// Strips the leading `@` from a property name.
pub(super) fn bare(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

pub(super) fn not_loaded<T>(name: &[u8]) -> Result<T> {
    invalid(format!("Property `{}` not loaded nor in schema", quoted(name)))
}

impl Columns {
    pub(super) fn find(&self, name: &[u8]) -> Option<usize> {
        self.0.iter().position(|column| column.0.as_deref() == Some(name))
    }

    /// Returns the total length of the names and paths.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().flat_map(|(name, origin)| [name.as_deref(), origin.path()]).flatten().map(<[u8]>::len).sum()
    }

    /// Adds a column unless one with this name exists, and returns its index.
    pub(super) fn add(&mut self, name: &[u8], origin: Origin) -> Result<usize> {
        if self.0.len() >= COLUMNS_MAX {
            return invalid(format!("a result is limited to {COLUMNS_MAX} properties"));
        }
        if self.bytes() + name.len() + origin.path().unwrap_or_default().len() > COLUMNS_MAX_BYTES {
            return invalid(format!("the names and paths of a result are limited to {COLUMNS_MAX_BYTES} bytes"));
        }
        Ok(self.find(name).unwrap_or_else(|| {
            self.0.push((Some(name.to_vec()), origin));
            self.0.len() - 1
        }))
    }

    /// Adds the columns listed by RETURN or LOAD.
    pub(super) fn add_all(&mut self, mut args: Arguments<'_>, origin: &dyn Fn(&[u8]) -> Origin) -> Result<()> {
        if args.0.len() > 3 * COLUMNS_MAX {
            return invalid(format!("a result is limited to {COLUMNS_MAX} properties"));
        }
        while let Some(name) = args.next().map(bare) {
            self.add(if args.accept("AS") { args.value("AS")? } else { name }, origin(name))?;
        }
        Ok(())
    }
}
