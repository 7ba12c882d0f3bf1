//! The columns of rows, and where their values come from.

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
    /// The distance with this alias.
    Distance(Vec<u8>),
    /// What the index keeps of a field for sorting.
    Indexed(usize),
    /// A field or a path of the stored document.
    Stored(Vec<u8>),
    /// The same as a number, if it is one.
    Number(Vec<u8>),
    /// The same for sorting and computing: a JSON number is one, and of several values it is the first.
    Operand(Vec<u8>),
    /// The same for GROUPBY and APPLY at feature level 7, which has no other way to keep the digits of a long integer.
    LongAsText(Vec<u8>),
    /// One of the scores of FT.HYBRID.
    Fused(usize),
    Computed,
}

impl Origin {
    /// A field by its name in the schema, or else any field or path.
    pub(super) fn of(index: &Definition, name: &[u8], has_numbers: bool) -> Self {
        match index.field(name).map(|field| &index.fields[field]) {
            Some(field) if field.kind == Kind::Numeric && has_numbers => Self::Number(field.path.clone()),
            Some(field) => Self::Stored(field.path.clone()),
            None if name == b"__key" => Self::Key,
            None => Self::Stored(name.to_vec()),
        }
    }

    pub(super) fn path(&self) -> Option<&[u8]> {
        if let Self::Stored(path) | Self::Number(path) | Self::Operand(path) | Self::LongAsText(path) = self {
            Some(path)
        } else {
            None
        }
    }
}

/// A column without a name is not in the reply.
#[derive(Clone, Default)]
pub(super) struct Columns(pub(super) Vec<(Option<Vec<u8>>, Origin)>);

/// The name of a property without its `@`.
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

    /// The size of the names and paths.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().flat_map(|(name, origin)| [name.as_deref(), origin.path()]).flatten().map(<[u8]>::len).sum()
    }

    /// Adds a column, unless there is one of that name.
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

    /// Adds those of RETURN or LOAD.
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
