//! The catalog of index definitions and aliases, and their records in the metadata.
//!
//! | name | value |
//! |---|---|
//! | `search/index/NAME` | the index's ID and the arguments of its FT.CREATE |
//! | `search/alias/NAME` | the name of an index |
//!
//! `NAME` is Base64-encoded, because names may contain any bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};

use super::definition::Definition;
use crate::codec;
use crate::search::arguments::Arguments;
use crate::search::error::{Result, SearchError, invalid, quoted, unsupported};

/// The prefix of the metadata records' names.
pub(crate) const RECORDS: &str = "search/";
/// The maximum number of indexes, and separately of aliases.
const COUNT_MAX: usize = 10_000;
const NAME_MAX_BYTES: usize = 1024;

/// A record's name and its new value, or `None` to remove it.
type Change = (String, Option<Vec<u8>>);

#[derive(Clone, Default)]
pub(crate) struct Catalog {
    /// A version number, which increases whenever this process updates its catalog.
    pub(crate) epoch: u64,
    indexes: BTreeMap<Arc<[u8]>, Arc<Definition>>,
    aliases: BTreeMap<Arc<[u8]>, Arc<[u8]>>,
}

fn change(kind: &str, name: &[u8], value: Option<Vec<u8>>) -> Change {
    (format!("{RECORDS}{kind}/{}", BASE64.encode(name)), value)
}

fn stored(definition: &Definition) -> Result<Change> {
    let record = codec::encode(&(definition.id, &definition.command)).or_else(|error| invalid(error.to_string()))?;
    Ok(change("index", definition.name(), Some(record)))
}

fn check_new(name: &[u8], count: usize) -> Result<()> {
    if name.len() > NAME_MAX_BYTES {
        return invalid(format!("the name of an index or an alias is limited to {NAME_MAX_BYTES} bytes"));
    }
    if count < COUNT_MAX { Ok(()) } else { invalid(format!("there can be {COUNT_MAX} indexes and as many aliases")) }
}

impl Catalog {
    /// Applies a changed or removed metadata record. `name` excludes the [`RECORDS`] prefix.
    pub(crate) fn follow(&mut self, name: &str, value: Option<&[u8]>) -> Result<()> {
        let Some((kind, Ok(name))) = name.split_once('/').map(|(kind, name)| (kind, BASE64.decode(name))) else {
            return invalid("a record has an invalid name");
        };
        match (kind, value) {
            ("index", Some(record)) => {
                let (id, command): (u64, Vec<Vec<u8>>) = codec::decode(record).or_else(|it| invalid(it.to_string()))?;
                let definition = Definition::parse(id, &Vec::from_iter(command.iter().map(Vec::as_slice)))?;
                self.indexes.insert(name.into(), definition.into());
            }
            ("index", None) => drop(self.indexes.remove(&name[..])),
            (_, Some(index)) => drop(self.aliases.insert(name.into(), index.into())),
            (_, None) => drop(self.aliases.remove(&name[..])),
        }
        Ok(())
    }

    /// Returns whether this index still exists, even if it was altered.
    pub(crate) fn has(&self, index: &Definition) -> bool {
        self.indexes.get(index.name()).is_some_and(|it| it.id == index.id)
    }

    pub(crate) fn indexes(&self) -> impl ExactSizeIterator<Item = &Arc<Definition>> {
        self.indexes.values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// Looks up an index by name or alias.
    pub(crate) fn find(&self, name: &[u8]) -> Result<&Arc<Definition>> {
        let found = self.indexes.get(name).or_else(|| self.indexes.get(self.aliases.get(name)?));
        found.ok_or_else(|| SearchError::NoIndex(quoted(name)))
    }

    pub(crate) fn aliases_of(&self, index: &[u8]) -> Vec<&[u8]> {
        self.aliases.iter().filter(|(_, of)| ***of == *index).map(|(alias, _)| &**alias).collect()
    }

    /// Returns the commands that recreate all indexes and aliases.
    pub(crate) fn commands(&self) -> Vec<Vec<Vec<u8>>> {
        let aliases =
            self.aliases.iter().map(|(alias, index)| vec!["FT.ALIASADD".into(), alias.to_vec(), index.to_vec()]);
        self.indexes().map(|index| index.command.clone()).chain(aliases).collect()
    }

    /// Returns the record changes that a command makes, and the indexes that they affect. The command name must be in
    /// upper case. A new index gets `id`.
    pub(crate) fn plan(&self, command: &[&[u8]], id: u64) -> Result<(Vec<Change>, Vec<Arc<Definition>>)> {
        let (changes, concerned) = match *command {
            [b"FT.CREATE", name, ..] if self.find(name).is_ok() => return Err(SearchError::IndexExists),
            [b"FT.CREATE", name, ..] => {
                check_new(name, self.indexes.len())?;
                let definition = Definition::parse(id, command)?;
                return Ok((vec![stored(&definition)?], vec![definition.into()]));
            }
            [b"FT.ALTER", name, ref rest @ ..] => {
                let (index, mut args) = (self.find(name)?, Arguments(rest));
                if args.accept("SKIPINITIALSCAN") {
                    return unsupported("SKIPINITIALSCAN");
                }
                if !(args.accept("SCHEMA") && args.accept("ADD")) {
                    return invalid("FT.ALTER expects SCHEMA ADD after the name of the index");
                }
                (vec![stored(&index.extended(args.0)?)?], vec![index])
            }
            [b"FT.DROPINDEX" | b"FT.DROP", name, ..] => {
                let index = self.find(name).or(Err(SearchError::NothingToDrop))?;
                let aliases = self.aliases_of(index.name()).into_iter().map(|alias| change("alias", alias, None));
                (aliases.chain([change("index", index.name(), None)]).collect(), vec![index])
            }
            [b"FT.ALIASADD", alias, _] if self.aliases.contains_key(alias) => return invalid("Alias already exists"),
            [b"FT.ALIASADD" | b"FT.ALIASUPDATE", alias, name] => {
                let index = self.indexes.get(name).ok_or_else(|| SearchError::NoIndex(quoted(name)))?;
                if self.indexes.contains_key(alias) {
                    return invalid("Alias conflicts with an existing index name");
                }
                check_new(alias, self.aliases.len() - usize::from(self.aliases.contains_key(alias)))?;
                (
                    vec![change("alias", alias, Some(name.to_vec()))],
                    self.find(alias).into_iter().chain([index]).collect(),
                )
            }
            [b"FT.ALIASDEL", alias] if !self.aliases.contains_key(alias) => return invalid("Alias does not exist"),
            [b"FT.ALIASDEL", alias] => (vec![change("alias", alias, None)], vec![self.find(alias)?]),
            _ => return unsupported(quoted(command[0])),
        };
        Ok((changes, concerned.into_iter().cloned().collect()))
    }
}
