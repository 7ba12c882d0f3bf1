//! Vector element types and distance metrics.

use super::kernels::{Format, Kernel, kernel};
use crate::search::error::{Result, invalid};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::search) enum Element {
    Float32,
    Float64,
    Float16,
    BrainFloat16,
    Int8,
    Uint8,
}

pub(in crate::search) const ELEMENTS: &[(&str, Element)] = &[
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::BrainFloat16),
    ("INT8", Element::Int8),
    ("UINT8", Element::Uint8),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::search) enum Metric {
    /// The square of the Euclidean distance.
    Euclidean,
    InnerProduct,
    Cosine,
}

pub(in crate::search) const METRICS: &[(&str, Metric)] =
    &[("L2", Metric::Euclidean), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

/// 2^112, where 112 is the difference between the exponent biases of FLOAT32 and FLOAT16.
const HALF_SCALE: f32 = f32::from_bits((127 + 112) << 23);

macro_rules! format_of {
    ($name:ident, $bytes:literal, $number:ty, $decode:expr) => {
        struct $name;

        impl Format<$bytes> for $name {
            type Number = $number;

            #[inline(always)]
            fn decode(bytes: [u8; $bytes]) -> $number {
                $decode(bytes)
            }
        }
    };
}

format_of!(Single, 4, f32, f32::from_le_bytes);
format_of!(Double, 8, f64, f64::from_le_bytes);
// FLOAT16 is decoded without branches, so that the loop can be vectorized. `Space::check` rejects infinities and NaN.
format_of!(Half, 2, f32, |it| f32::from_bits((i32::from(i16::from_le_bytes(it)) << 13) as u32 & 0x8fff_e000)
    * HALF_SCALE);
format_of!(Brain, 2, f32, |it| f32::from_bits(u32::from(u16::from_le_bytes(it)) << 16));
// The largest possible sum, 32,768 × 255², fits in an `i32`.
format_of!(Signed, 1, i32, |it| i32::from(i8::from_le_bytes(it)));
format_of!(Unsigned, 1, i32, |it| i32::from(u8::from_le_bytes(it)));

/// Drops the low bits, rounding to nearest with ties to even.
fn shorten(bits: u32, dropped: u32) -> u32 {
    (bits + (1 << (dropped - 1)) - 1 + (bits >> dropped & 1)) >> dropped
}

#[derive(Clone, Debug, Default)]
pub(in crate::search) struct Vector {
    pub(super) bytes: bytes::Bytes,
    /// The dot product of the vector with itself, for the cosine distance.
    square: f64,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::search) struct Space {
    pub(in crate::search) element: Element,
    pub(in crate::search) dimensions: usize,
    pub(in crate::search) metric: Metric,
    kernel: Kernel,
}

impl Space {
    pub(in crate::search) fn new(element: Element, dimensions: usize, metric: Metric) -> Self {
        let choose = match element {
            Element::Float32 => kernel::<Single, 4>,
            Element::Float64 => kernel::<Double, 8>,
            Element::Float16 => kernel::<Half, 2>,
            Element::BrainFloat16 => kernel::<Brain, 2>,
            Element::Int8 => kernel::<Signed, 1>,
            Element::Uint8 => kernel::<Unsigned, 1>,
        };
        Self { element, dimensions, metric, kernel: choose(metric == Metric::Euclidean) }
    }

    /// Returns an element's size in bytes and, for floats, the mask of the exponent within its highest 16 bits.
    fn layout(&self) -> (usize, Option<u16>) {
        match self.element {
            Element::Float32 => (4, Some(0x7f80)),
            Element::Float64 => (8, Some(0x7ff0)),
            Element::Float16 => (2, Some(0x7c00)),
            Element::BrainFloat16 => (2, Some(0x7f80)),
            Element::Int8 | Element::Uint8 => (1, None),
        }
    }

    pub(super) fn vector_bytes(&self) -> usize {
        self.dimensions * self.layout().0
    }

    pub(in crate::search) fn check(&self, bytes: &[u8]) -> Result<()> {
        let ((width, exponent), size, expected) = (self.layout(), bytes.len(), self.vector_bytes());
        if size != expected {
            return invalid(format!("vector blob size ({size}) does not match index's expected size ({expected})"));
        }
        let is_special =
            |element: &[u8], mask| u16::from_le_bytes([element[width - 2], element[width - 1]]) & mask == mask;
        if exponent.is_some_and(|mask| bytes.chunks_exact(width).any(|element| is_special(element, mask))) {
            return invalid("the vector has an element that is infinite or NaN");
        }
        Ok(())
    }

    /// Encodes a JSON array as a vector. Returns `None` for a non-number, or a value out of range for INT8 or UINT8.
    pub(in crate::search) fn encode(&self, numbers: &mut dyn Iterator<Item = Option<f64>>) -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(self.vector_bytes());
        for number in numbers {
            let (number, single) = number.map(|it| (it, it as f32))?;
            match self.element {
                Element::Float32 => bytes.extend(single.to_le_bytes()),
                Element::Float64 => bytes.extend(number.to_le_bytes()),
                Element::Float16 => {
                    let magnitude = shorten((single.abs() / HALF_SCALE).to_bits(), 13).min(0x7c00) as u16;
                    bytes.extend((magnitude | u16::from(single < 0.0) << 15).to_le_bytes());
                }
                Element::BrainFloat16 => bytes.extend((shorten(single.to_bits(), 16) as u16).to_le_bytes()),
                Element::Int8 => bytes.push(i8::try_from(number as i64).ok()?.cast_unsigned()),
                Element::Uint8 => bytes.push(u8::try_from(number as i64).ok()?),
            }
        }
        Some(bytes)
    }

    /// Creates a vector from bytes that have been [validated](Self::check).
    pub(in crate::search) fn vector(&self, bytes: &[u8]) -> Vector {
        Vector { bytes: bytes::Bytes::copy_from_slice(bytes), square: (self.kernel)(bytes, bytes) }
    }

    /// Returns the distance, which is never NaN. A zero vector has cosine distance 1 from every vector.
    #[inline]
    pub(in crate::search) fn distance(&self, one: &Vector, other: &Vector) -> f64 {
        let sum = (self.kernel)(&one.bytes, &other.bytes);
        let distance = match self.metric {
            Metric::Euclidean => sum,
            Metric::Cosine if sum != 0.0 => (1.0 - sum / (one.square * other.square).sqrt()).clamp(0.0, 2.0),
            Metric::Cosine | Metric::InnerProduct => 1.0 - sum,
        };
        let rounded = if self.element == Element::Float64 { distance } else { f64::from(distance as f32) };
        rounded.min(f64::INFINITY)
    }
}
