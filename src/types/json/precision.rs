//! The floating-point formats of JSON.SET's `FPHA` option.

/// A floating-point format. A `Value` holds a number of any format as the equal `f64`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Precision {
    F16,
    Bf16,
    F32,
    #[default]
    F64,
}

impl Precision {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::F16 => "F16",
            Self::Bf16 => "BF16",
            Self::F32 => "F32",
            Self::F64 => "F64",
        }
    }

    /// Rounds to the nearest number of this format. Returns `None` on overflow.
    pub(super) fn round(self, number: f64) -> Option<f64> {
        let (fraction_bits, exponent_max) = match self {
            Self::F16 => (10, 15),
            Self::Bf16 => (7, 127),
            Self::F32 => (23, 127),
            Self::F64 => return Some(number),
        };
        let unit = libm::ldexp(1.0, libm::ilogb(number).max(1 - exponent_max) - fraction_bits);
        let rounded = (number / unit).round_ties_even() * unit;
        (libm::ilogb(rounded) <= exponent_max).then_some(rounded)
    }

    /// For a 16-bit format, returns the number with the fewest decimal digits that rounds to `number`. Integers are
    /// returned unchanged.
    pub(super) fn shortest(self, number: f64) -> f64 {
        if number.fract() == 0.0 {
            return number;
        }
        let decimals = -libm::log10(number.abs()).floor();
        let scales = (0..5).map(|more| libm::exp10(decimals + f64::from(more)));
        let mut candidates = scales.map(|scale| (number * scale).round() / scale);
        candidates.find(|&candidate| self.round(candidate) == Some(number)).unwrap_or(number)
    }

    pub(super) fn width_bytes(self) -> usize {
        match self {
            Self::F16 | Self::Bf16 => 2,
            Self::F32 => 4,
            Self::F64 => 8,
        }
    }

    /// Decodes a number of this format from its bits. Returns `None` if it is not finite.
    pub(super) fn decode(self, bits: u64) -> Option<f64> {
        let number = match self {
            Self::F16 => {
                let fraction = (bits & 0x3ff) as f64;
                let magnitude = match (bits >> 10) as i32 & 0x1f {
                    0 => libm::ldexp(fraction, -24),
                    0x1f => return None,
                    exponent => libm::ldexp(1024.0 + fraction, exponent - 25),
                };
                if bits & 0x8000 == 0 { magnitude } else { -magnitude }
            }
            Self::Bf16 => f32::from_bits((bits as u32) << 16).into(),
            Self::F32 => f32::from_bits(bits as u32).into(),
            Self::F64 => f64::from_bits(bits),
        };
        number.is_finite().then_some(number)
    }
}
