//! HyperLogLog: estimates the number of distinct elements with a standard error of 0.81%, in about 12 KiB.
//!
//! The value is a string in exactly Redis's format, so it can be exchanged with Redis:
//!
//! ```text
//! value := "HYLL" | encoding: u8 | 3 unused bytes | cardinality: u64, little-endian | registers
//! ```
//! The highest bit of the cached cardinality marks it as stale. Encoding 0 is `dense`: 16384 registers of 6 bits each.
//! Encoding 1 is `sparse`: run-length encoded registers, used while that is short. `estimate` computes the cardinality.
//!
//! A client can store any string, so the bytes are untrusted: anything that is not a valid HyperLogLog is [`Corrupt`].
//!
//! Flajolet, Fusy, Gandouet, Meunier: "HyperLogLog: the analysis of a near-optimal cardinality estimation algorithm",
//! 2007.

mod dense;
mod estimate;
mod murmur;
mod selftest;
mod sparse;

pub(crate) use selftest::selftest;

pub(crate) const REGISTERS: usize = 1 << INDEX_BITS;
/// Number of hash bits that select an element's register.
const INDEX_BITS: u32 = 14;
/// Number of remaining hash bits, in which trailing zeros are counted.
const COUNTED_BITS: u32 = 64 - INDEX_BITS;
/// The largest register value that an element can produce.
const REGISTER_MAX: u8 = COUNTED_BITS as u8 + 1;

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
const CARDINALITY: std::ops::Range<usize> = 8..16;
/// Set in the last byte of the cached cardinality when it is stale.
const STALE: u8 = 0x80;

/// The bytes are not a valid HyperLogLog: the header is invalid, or the runs do not cover exactly all registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Dense = 0,
    Sparse = 1,
}

impl Encoding {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Dense => "dense",
            Self::Sparse => "sparse",
        }
    }
}

/// Returns the encoding, or `None` if the header or the length is not that of a HyperLogLog.
pub(crate) fn encoding(bytes: &[u8]) -> Option<Encoding> {
    if bytes.len() < HEADER_BYTES || !bytes.starts_with(MAGIC) {
        return None;
    }
    match bytes[ENCODING_AT] {
        0 => (bytes.len() == HEADER_BYTES + dense::BYTES).then_some(Encoding::Dense),
        1 => Some(Encoding::Sparse),
        _ => None,
    }
}

/// Returns an empty HyperLogLog in the sparse encoding.
pub(crate) fn empty() -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[ENCODING_AT] = Encoding::Sparse as u8;
    bytes.extend_from_slice(&sparse::EMPTY);
    bytes
}

/// Returns an element's register index, and the value to which adding the element raises that register.
pub(crate) fn place_of(element: &[u8]) -> (usize, u8) {
    /// Redis's seed.
    const SEED: u64 = 0xadc8_3b19;
    let hash = murmur::hash(element, SEED);
    let index = hash as usize & (REGISTERS - 1);
    // A sentinel bit limits the number of trailing zeros.
    let counted = hash >> INDEX_BITS | 1 << COUNTED_BITS;
    (index, counted.trailing_zeros() as u8 + 1)
}

/// Returns whether `raise` would change a dense HyperLogLog.
pub(crate) fn would_change_dense(bytes: &[u8], (index, value): (usize, u8)) -> bool {
    dense::get(&bytes[HEADER_BYTES..], index) < value
}

/// Raises a register to at least `value`, and returns whether it changed. Converts to the dense encoding if the size,
/// including the header, would grow beyond `sparse_max_bytes`, or if `value` is too large for the sparse encoding.
///
/// # Errors
/// [`Corrupt`] if the header or a run that it reads is invalid. The contents of `bytes` are then unspecified.
pub(crate) fn raise(
    bytes: &mut Vec<u8>,
    (index, value): (usize, u8),
    sparse_max_bytes: usize,
) -> Result<bool, Corrupt> {
    match encoding(bytes).ok_or(Corrupt)? {
        Encoding::Dense => Ok(dense::raise(&mut bytes[HEADER_BYTES..], index, value)),
        Encoding::Sparse => {
            match sparse::raise(bytes, &mut sparse::Cursor::default(), (index, value), sparse_max_bytes)? {
                sparse::Raised::No => Ok(false),
                sparse::Raised::Yes => Ok(true),
                sparse::Raised::NeedsDense => {
                    make_dense(bytes)?;
                    Ok(dense::raise(&mut bytes[HEADER_BYTES..], index, value))
                }
            }
        }
    }
}

/// Converts to the dense encoding, and returns whether the value was sparse. Changes nothing if the value is corrupt.
pub(crate) fn make_dense(bytes: &mut Vec<u8>) -> Result<bool, Corrupt> {
    if encoding(bytes).ok_or(Corrupt)? == Encoding::Dense {
        return Ok(false);
    }
    Registers::of(bytes)?.store_dense(bytes);
    Ok(true)
}

pub(crate) fn invalidate(bytes: &mut [u8]) {
    bytes[CARDINALITY.end - 1] |= STALE;
}

/// Returns the cached cardinality, unless it is stale.
pub(crate) fn cached(bytes: &[u8]) -> Option<u64> {
    let cardinality = u64::from_le_bytes(bytes[CARDINALITY].try_into().expect("it has eight bytes"));
    (bytes[CARDINALITY.end - 1] & STALE == 0).then_some(cardinality)
}

/// Estimates the number of distinct elements, ignoring the cache.
pub(crate) fn count(bytes: &[u8]) -> Result<u64, Corrupt> {
    Ok(match encoding(bytes).ok_or(Corrupt)? {
        Encoding::Dense => Registers::of(bytes)?.count(),
        Encoding::Sparse => estimate::cardinality(&sparse::histogram(&bytes[HEADER_BYTES..])?),
    })
}

/// Formats the runs of a sparse HyperLogLog for `PFDEBUG DECODE`.
pub(crate) fn describe_sparse(bytes: &[u8]) -> Result<String, Corrupt> {
    sparse::describe(bytes.get(HEADER_BYTES..).ok_or(Corrupt)?)
}

/// All registers, unpacked to one byte each, for computing unions.
pub(crate) struct Registers(Box<[u8; REGISTERS]>);

impl Default for Registers {
    fn default() -> Self {
        Self(Box::new([0; REGISTERS]))
    }
}

impl Registers {
    fn of(bytes: &[u8]) -> Result<Self, Corrupt> {
        let mut registers = Self::default();
        registers.merge(bytes).map(|()| registers)
    }

    /// Merges a HyperLogLog by taking the maximum of each register.
    pub(crate) fn merge(&mut self, bytes: &[u8]) -> Result<(), Corrupt> {
        let encoding = encoding(bytes).ok_or(Corrupt)?;
        let registers = &bytes[HEADER_BYTES..];
        match encoding {
            Encoding::Dense => dense::merge(registers, &mut self.0),
            Encoding::Sparse => {
                let mut index = 0;
                for run in sparse::runs(registers) {
                    let run = run?;
                    if run.value > 0 {
                        for register in &mut self.0[index..index + run.len] {
                            *register = run.value.max(*register);
                        }
                    }
                    index += run.len;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn values(&self) -> &[u8; REGISTERS] {
        &self.0
    }

    /// Writes the registers to a HyperLogLog that has been merged into them. The bytes are the same as after a
    /// [`raise`] of each register in ascending order.
    pub(crate) fn store(&self, bytes: &mut Vec<u8>, sparse_max_bytes: usize) -> Result<(), Corrupt> {
        if encoding(bytes).ok_or(Corrupt)? == Encoding::Dense || !self.try_store_sparse(bytes, sparse_max_bytes)? {
            self.store_dense(bytes);
        }
        Ok(())
    }

    /// Returns false as soon as a register needs the dense encoding.
    fn try_store_sparse(&self, bytes: &mut Vec<u8>, max_bytes: usize) -> Result<bool, Corrupt> {
        let mut cursor = sparse::Cursor::default();
        for place in self.0.iter().copied().enumerate().filter(|&(_, value)| value > 0) {
            if sparse::raise(bytes, &mut cursor, place, max_bytes)? == sparse::Raised::NeedsDense {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Replaces the registers of a HyperLogLog, and leaves it in the dense encoding.
    fn store_dense(&self, bytes: &mut Vec<u8>) {
        bytes[ENCODING_AT] = Encoding::Dense as u8;
        bytes.resize(HEADER_BYTES + dense::BYTES, 0);
        dense::pack(&self.0, &mut bytes[HEADER_BYTES..]);
    }

    pub(crate) fn count(&self) -> u64 {
        // Adjacent registers often have the same value. Separate tables keep their increments independent.
        const TABLES: usize = 8;
        let mut tables: [estimate::Histogram; TABLES] = [[0; 64]; TABLES];
        for values in self.0.as_chunks::<TABLES>().0 {
            for (table, value) in tables.iter_mut().zip(values) {
                table[usize::from(value % 64)] += 1;
            }
        }
        estimate::cardinality(&std::array::from_fn(|value| tables.iter().map(|table| table[value]).sum()))
    }
}

#[cfg(test)]
mod tests;
