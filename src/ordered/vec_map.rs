//! A map in a sorted vector.

use std::borrow::Borrow;
use std::{fmt, iter, mem, ops, slice, vec};

use crate::codec::{BorrowDecode, BorrowDecoder, Decode, DecodeValueError, Decoder, Encode, EncodeError, Encoder};

/// A replacement for `BTreeMap` with few keys, such as nodes or shards. It has the same order and encoding. Insertion
/// and removal take linear time, so clients must not control the number of keys.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct VecMap<K, V>(Vec<(K, V)>);

type Iter<'a, K, V> = iter::Map<slice::Iter<'a, (K, V)>, fn(&'a (K, V)) -> (&'a K, &'a V)>;
type IterMut<'a, K, V> = iter::Map<slice::IterMut<'a, (K, V)>, fn(&'a mut (K, V)) -> (&'a K, &'a mut V)>;

impl<K, V> VecMap<K, V> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub(crate) fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        self.0.iter_mut().map(|(key, value)| (key, value))
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.0.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.0.iter().map(|(_, value)| value)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    pub(crate) fn into_keys(self) -> impl Iterator<Item = K> {
        self.0.into_iter().map(|(key, _)| key)
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.0.into_iter().map(|(_, value)| value)
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        self.0.retain_mut(|(key, value)| keeps(key, value));
    }
}

impl<K: Ord, V> VecMap<K, V> {
    fn position<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        self.0.binary_search_by(|(own, _)| own.borrow().cmp(key))
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.position(key).is_ok()
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(&self.0[self.position(key).ok()?].1)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.position(key).ok()?;
        Some(&mut self.0[at].1)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.position(&key) {
            Ok(at) => Some(mem::replace(&mut self.0[at].1, value)),
            Err(at) => {
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        Some(self.0.remove(self.position(key).ok()?).1)
    }

    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { position: self.position(&key), entries: &mut self.0, key }
    }
}

pub(crate) struct Entry<'a, K, V> {
    entries: &'a mut Vec<(K, V)>,
    position: Result<usize, usize>,
    key: K,
}

impl<'a, K, V> Entry<'a, K, V> {
    pub(crate) fn and_modify(self, modify: impl FnOnce(&mut V)) -> Self {
        if let Ok(at) = self.position {
            modify(&mut self.entries[at].1);
        }
        self
    }

    pub(crate) fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        let (Ok(at) | Err(at)) = self.position;
        if self.position.is_err() {
            self.entries.insert(at, (self.key, make()));
        }
        &mut self.entries[at].1
    }

    pub(crate) fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub(crate) fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

impl<K, V> Default for VecMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for VecMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord, V> ops::Index<&K> for VecMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for VecMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for VecMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for VecMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V> IntoIterator for VecMap<K, V> {
    type Item = (K, V);
    type IntoIter = vec::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, K, V> IntoIterator for &'a VecMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut VecMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K: Encode, V: Encode> Encode for VecMap<K, V> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.encode(encoder)
    }
}

impl<C, K: Decode<C> + Ord, V: Decode<C>> Decode<C> for VecMap<K, V> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeValueError> {
        let entries = Vec::<(K, V)>::decode(decoder)?;
        if !entries.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(DecodeValueError::Other("the keys of a map are not in order"));
        }
        Ok(Self(entries))
    }
}

impl<'de, C, K: Decode<C> + Ord, V: Decode<C>> BorrowDecode<'de, C> for VecMap<K, V> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(decoder: &mut D) -> Result<Self, DecodeValueError> {
        Self::decode(decoder)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::codec::{decode, encode};
    use crate::ordered::scrambled;

    #[test]
    fn it_behaves_and_is_encoded_like_a_b_tree() {
        let (mut ours, mut model) = (VecMap::new(), BTreeMap::new());
        for step in 0..2000u64 {
            let key = scrambled(step) % 600;
            match scrambled(!step) % 4 {
                0 => assert_eq!(ours.insert(key, step), model.insert(key, step)),
                1 => assert_eq!(
                    ours.entry(key).and_modify(|it| *it += 1).or_insert(step),
                    model.entry(key).and_modify(|it| *it += 1).or_insert(step)
                ),
                2 => assert_eq!(ours.remove(&key), model.remove(&key)),
                _ => assert_eq!(ours.get(&key), model.get(&key)),
            }
            if step % 100 == 0 {
                ours.retain(|own, _| own % 50 != key % 50);
                model.retain(|own, _| own % 50 != key % 50);
                assert_eq!(format!("{ours:?}"), format!("{model:?}"));
                let bytes = encode(&model).unwrap();
                assert_eq!(encode(&ours).unwrap(), bytes);
                assert_eq!(decode::<VecMap<u64, u64>>(&bytes).unwrap(), ours);
            }
        }
    }

    #[test]
    fn keys_out_of_order_are_not_decoded() {
        for entries in [vec![(2u64, 0u64), (1, 0)], vec![(1, 0), (1, 0)]] {
            assert!(decode::<VecMap<u64, u64>>(&encode(&entries).unwrap()).is_err());
        }
    }
}
