//! Splits a large collection into commands. A single huge RESTORE would block its shard and be copied several times.

use crate::storage::Object;

/// A command takes no more elements once it has this many bytes or `PIECE_ELEMENTS` elements.
const PIECE_BYTES: usize = 1 << 20;
const PIECE_ELEMENTS: usize = 4096;

pub(crate) type Command = Vec<Vec<u8>>;

/// The commands that rebuild a list, set, hash or sorted set.
pub(crate) struct Pieces {
    /// The commands that add the elements, in order.
    pub(crate) additions: Vec<Command>,
    /// The commands that set field expiries, to be run after `additions`.
    pub(crate) expiries: Vec<Command>,
    pub(crate) count: usize,
    /// The command that returns the number of elements, such as LLEN.
    pub(crate) count_command: &'static str,
}

impl Pieces {
    /// Splits a list, set, hash or sorted set into commands. Returns any other object as the error: commands cannot
    /// rebuild a stream exactly, and strings and extension values (such as JSON) are not split.
    pub(crate) fn of(key: &[u8], object: Object) -> Result<Self, Object> {
        Ok(match object {
            Object::List(elements) => Self::adding(key, ["RPUSH", "LLEN"], elements.into_iter().map(|it| [it])),
            Object::Set(members) => Self::adding(key, ["SADD", "SCARD"], members.into_iter().map(|it| [it])),
            Object::Hash(fields) => Self::adding::<2>(key, ["HSET", "HLEN"], fields.into_iter().map(Into::into)),
            Object::Zset(members) => {
                let scored = members.into_iter().map(|(member, score)| [format!("{score:e}").into(), member]);
                Self::adding(key, ["ZADD", "ZCARD"], scored)
            }
            Object::ExpiringHash(fields) => {
                let expiries = fields.iter().filter_map(|it| {
                    let at = it.expires_at?.0.to_string();
                    Some([b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", &it.field].map(<[u8]>::to_vec).into())
                });
                let expiries = expiries.collect();
                Self {
                    expiries,
                    ..Self::adding(key, ["HSET", "HLEN"], fields.into_iter().map(|it| [it.field, it.value]))
                }
            }
            whole @ (Object::String(_) | Object::Stream(_) | Object::Extension(_)) => return Err(whole),
        })
    }

    fn adding<const N: usize>(
        key: &[u8],
        [command, count_command]: [&'static str; 2],
        mut elements: impl ExactSizeIterator<Item = [Vec<u8>; N]>,
    ) -> Self {
        let (count, mut additions) = (elements.len(), Vec::new());
        while elements.len() > 0 {
            let (mut args, mut bytes) = (vec![command.into(), key.to_vec()], 0);
            for element in elements.by_ref().take(PIECE_ELEMENTS) {
                bytes += element.iter().map(Vec::len).sum::<usize>();
                args.extend(element);
                if bytes >= PIECE_BYTES {
                    break;
                }
            }
            additions.push(args);
        }
        Self { additions, expiries: Vec::new(), count, count_command }
    }
}
