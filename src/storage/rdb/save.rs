//! Encodes values in the RDB types that Redis 7.0 would choose, or in newer ones if the value needs them.

use super::expiring_hash;
use super::intset;
use super::kinds::*;
use super::listpack::Writer;
use super::output::Output;
use super::{module, stream};
use crate::storage::lists::VisitElement;
use crate::storage::value::VisitField;
use crate::storage::zsets::VisitMember;
use crate::storage::{EncodingSettings, Object, ValueView};
use crate::types::number::{format_f64_17_digits, parse_i64};

/// Size limit for a listpack, and for a single element in one.
const LISTPACK_MAX_BYTES: usize = 1 << 30;
/// Size limit for a list node when `list-max-listpack-size` limits the number of entries.
const COUNTED_NODE_MAX_BYTES: usize = 8 * 1024;
/// Size limits of a list node for the `list-max-listpack-size` values -1 to -5.
const NODE_CLASS_BYTES: [usize; 5] = [4 * 1024, 8 * 1024, 16 * 1024, 32 * 1024, 64 * 1024];
/// Maximum overhead of a listpack entry.
const ENTRY_OVERHEAD_BYTES: usize = 10;
/// Maximum number of members in an intset, regardless of the settings.
const INTSET_MAX_ENTRIES: usize = 1 << 30;

#[derive(Clone, Copy, Debug)]
pub struct SaveOptions<'s> {
    pub encoding: &'s EncodingSettings,
    pub compress: bool,
}

/// The server that is to load a value. This matters only for hashes with expiring fields, and for streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, crate::codec::Encode, crate::codec::Decode)]
pub(crate) enum Dialect {
    /// Redis, in whichever version the value needs. Nothing is lost.
    #[default]
    Redis,
    /// Like `Redis`, but drops the active times of stream consumers if only those would rule out Redis 7.0.
    Redis70,
    /// Valkey 9. Streams lose their idempotent producers, and entries released by XNACK go to a consumer named "".
    Valkey,
}

/// Appends the body of an object, and returns its type byte.
pub(super) fn save(object: &Object, options: SaveOptions<'_>, dialect: Dialect, bytes: &mut Vec<u8>) -> u8 {
    let mut out = Output::new(bytes, options.compress);
    let encoding = options.encoding;
    match object {
        Object::String(string) => {
            out.string(string);
            STRING
        }
        Object::List(elements) => save_list(&|visit| _ = elements.iter().all(|it| visit(it)), encoding, &mut out),
        Object::Set(members) => {
            save_set(members.len(), &|visit| _ = members.iter().all(|it| visit(it)), encoding, &mut out)
        }
        Object::Hash(pairs) => {
            save_hash(pairs.len(), &|visit| _ = pairs.iter().all(|it| visit(&it.0, &it.1)), encoding, &mut out)
        }
        Object::ExpiringHash(fields) if dialect == Dialect::Valkey => expiring_hash::save_for_valkey(fields, &mut out),
        Object::ExpiringHash(fields) => expiring_hash::save(fields, &mut out),
        Object::Zset(members) => {
            let walk = |reverse, visit: &mut VisitMember<'_>| {
                let visit = |(member, score): &(Vec<u8>, f64)| visit(member, *score);
                _ = if reverse { members.iter().rev().all(visit) } else { members.iter().all(visit) };
            };
            save_zset(members.len(), &walk, encoding, &mut out)
        }
        Object::Stream(stream) => stream::save(stream, dialect, &mut out),
        Object::Extension(object) => {
            module::save(object, &mut out);
            MODULE
        }
    }
}

/// Like [`save`], with the same result, for a value that has not been copied.
pub(super) fn save_view(view: &ValueView<'_>, options: SaveOptions<'_>, bytes: &mut Vec<u8>) -> u8 {
    let (out, encoding) = (&mut Output::new(bytes, options.compress), options.encoding);
    match view {
        ValueView::String(string) => {
            out.string(string);
            STRING
        }
        ValueView::List(list) => save_list(&|visit| list.walk(0, false, visit), encoding, out),
        ValueView::Set(set) => save_set(set.len() as usize, &|visit| set.for_each(visit), encoding, out),
        ValueView::Hash(hash) => save_hash(hash.len() as usize, &|visit| hash.for_each(visit), encoding, out),
        ValueView::Zset(zset) => {
            save_zset(zset.len() as usize, &|reverse, visit| zset.walk(0..zset.len(), reverse, visit), encoding, out)
        }
    }
}

/// Returns the maximum entries and bytes of a list node, given `list-max-listpack-size`.
fn node_limits(setting: i64) -> (usize, usize) {
    match usize::try_from(setting) {
        Ok(entries) => (entries.max(1), COUNTED_NODE_MAX_BYTES),
        Err(_) => {
            let class = usize::try_from(-1 - setting).unwrap_or(usize::MAX);
            (usize::MAX, NODE_CLASS_BYTES[class.min(NODE_CLASS_BYTES.len() - 1)])
        }
    }
}

fn save_list(walk: &dyn Fn(&mut VisitElement<'_>), encoding: &EncodingSettings, out: &mut Output<'_>) -> u8 {
    let (entries_max, bytes_max) = node_limits(encoding.list_max_listpack_size);
    // Returns the number of nodes written.
    let close = |open: &mut Writer, out: &mut Output<'_>| {
        if open.is_empty() {
            return 0;
        }
        out.length(NODE_PACKED);
        out.string(&std::mem::replace(open, Writer::new()).finish());
        1
    };
    out.counted(|out| {
        let (mut open, mut nodes) = (Writer::new(), 0);
        walk(&mut |element| {
            if open.len() >= entries_max || open.size() + element.len() + ENTRY_OVERHEAD_BYTES > bytes_max {
                nodes += close(&mut open, out);
            }
            if element.len() >= LISTPACK_MAX_BYTES {
                out.length(NODE_PLAIN);
                out.string(element);
                nodes += 1;
            } else {
                open.push(element);
            }
            true
        });
        nodes + close(&mut open, out)
    });
    LIST_QUICKLIST_2
}

fn save_set(len: usize, walk: &dyn Fn(&mut VisitElement<'_>), encoding: &EncodingSettings, out: &mut Output<'_>) -> u8 {
    if len <= encoding.set_max_intset_entries.min(INTSET_MAX_ENTRIES) {
        let mut integers = Vec::new();
        walk(&mut |member| parse_i64(member).inspect(|&number| integers.push(number)).is_some());
        if integers.len() == len {
            integers.sort_unstable();
            out.string(&intset::encode(&integers));
            return SET_INTSET;
        }
    }
    out.count(len);
    walk(&mut |member| {
        out.string(member);
        true
    });
    SET
}

/// Returns a test of whether each further string, given its length, fits the limits of one listpack.
fn listpack_limit(value_max: usize) -> impl FnMut(usize) -> bool {
    let mut total = 0;
    move |length| {
        total += length + ENTRY_OVERHEAD_BYTES;
        length <= value_max && total < LISTPACK_MAX_BYTES
    }
}

fn save_hash(len: usize, walk: &dyn Fn(&mut VisitField<'_>), encoding: &EncodingSettings, out: &mut Output<'_>) -> u8 {
    if len <= encoding.hash_max_listpack_entries {
        let (mut packed, mut fits) = (Writer::new(), listpack_limit(encoding.hash_max_listpack_value));
        walk(&mut |field, value| {
            let is_packed = fits(field.len()) && fits(value.len());
            if is_packed {
                packed.push(field);
                packed.push(value);
            }
            is_packed
        });
        if packed.len() == 2 * len {
            out.string(&packed.finish());
            return HASH_LISTPACK;
        }
    }
    out.count(len);
    walk(&mut |field, value| {
        out.string(field);
        out.string(value);
        true
    });
    HASH
}

/// Converts a score to an integer, if that is lossless and its magnitude is below 2^62.
fn whole(score: f64) -> Option<i64> {
    /// Every whole `f64` below this fits in an `i64`.
    const BOUND: f64 = (1u64 << 62) as f64;
    let is_whole = score.abs() < BOUND && score.fract() == 0.0 && !(score == 0.0 && score.is_sign_negative());
    is_whole.then_some(score as i64)
}

/// `walk` visits the members in ascending order, or in descending order if its first argument is true.
fn save_zset(
    len: usize,
    walk: &dyn Fn(bool, &mut VisitMember<'_>),
    encoding: &EncodingSettings,
    out: &mut Output<'_>,
) -> u8 {
    if len <= encoding.zset_max_listpack_entries {
        let (mut packed, mut fits) = (Writer::new(), listpack_limit(encoding.zset_max_listpack_value));
        walk(false, &mut |member, score| {
            if !fits(member.len()) {
                return false;
            }
            packed.push(member);
            match whole(score) {
                Some(number) => packed.push_int(number),
                None => packed.push(format_f64_17_digits(score).as_bytes()),
            }
            true
        });
        if packed.len() == 2 * len {
            out.string(&packed.finish());
            return ZSET_LISTPACK;
        }
    }
    out.count(len);
    // Descending order lets Redis insert each member at the front when it loads the value.
    walk(true, &mut |member, score| {
        out.string(member);
        out.raw(&score.to_le_bytes());
        true
    });
    ZSET_2
}
