//! Typed access to the values of [extension types](crate::types::extension).

use std::any::Any;
use std::marker::PhantomData;
use std::ops::Deref;

use super::context::{ReadContext, WriteContext};
use super::error::CommandError;
use crate::storage::extension::{ExtensionObject, ExtensionView, Pages, PagesMut};
use crate::storage::{Expiry, StorageResult};
use crate::types::extension::Extension;

const SAME_TYPE: &str = "each id belongs to one type";

/// A stored extension value. Dereferences to its head, which is the part of the value that is not stored in pages.
pub struct View<'a, T>(Box<dyn ExtensionView + 'a>, PhantomData<T>);

impl<T> View<'_, T> {
    pub fn pages(&self) -> &dyn Pages {
        &*self.0
    }
}

impl<T: Extension> Deref for View<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        (self.0.head() as &dyn Any).downcast_ref().expect(SAME_TYPE)
    }
}

impl<'a> ReadContext<'a> {
    /// Looks up a value of an extension type, counting a hit or a miss.
    pub fn extension<T: Extension>(&self, key: &[u8]) -> StorageResult<Option<View<'a, T>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).extension(at, T::IDENTITY.id, self.now)?).map(|view| View(view, PhantomData)))
    }
}

impl WriteContext<'_> {
    pub fn extension<T: Extension>(&self, key: &[u8]) -> StorageResult<Option<View<'_, T>>> {
        let at = self.at(key);
        Ok(self.engine(at).extension(at, T::IDENTITY.id, self.now)?.map(|view| View(view, PhantomData)))
    }

    /// Creates or replaces a key with a value that has no pages yet. The caller counts the change.
    pub fn put_extension<T: Extension>(&mut self, key: &[u8], head: T, expiry: Expiry) -> StorageResult<()> {
        let (at, now) = (self.at(key), self.now);
        self.engine_mut(at).put_extension(at, ExtensionObject::new(Box::new(head)), expiry, now)
    }

    /// Edits a value in place. Returns `None` if the key does not exist. The caller counts the change.
    ///
    /// `edit` returns whether it changed the value. Unless it returns `Ok(true)`, it must leave the value unchanged.
    pub fn edit_extension<T: Extension>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut T, &mut dyn PagesMut) -> Result<bool, CommandError>,
    ) -> Result<Option<bool>, CommandError> {
        let (at, now) = (self.at(key), self.now);
        let (mut edit, mut result) = (Some(edit), None);
        self.engine_mut(at).edit_extension(at, T::IDENTITY.id, now, &mut |head, pages| {
            let head = (head as &mut dyn Any).downcast_mut().expect(SAME_TYPE);
            result = edit.take().map(|edit| edit(head, pages));
            matches!(result, Some(Ok(true)))
        })?;
        result.transpose()
    }
}
