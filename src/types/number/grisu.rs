//! Converts a double to decimal digits with Grisu2 (Loitsch: "Printing floating-point numbers quickly and accurately
//! with integers", 2010).
//!
//! The digits always parse back to the same double, but for about one double in a thousand they are not the shortest or
//! closest such digits. Redis uses this algorithm, so the standard library's output would differ from Redis's there.
//! Which doubles are affected depends on the choice of the cached power.

use std::f64::consts::LOG10_2;

/// The cached powers are 10^-348, 10^-340, … 10^340.
const FIRST_POWER: i32 = -348;
const POWER_STEP: i32 = 8;
const POWER_COUNT: usize = 87;
/// The range of binary exponents of a scaled value: its integer part fits 32 bits, and ten times its fraction fits 64.
const SCALED_EXPONENT_MIN: i32 = -60;
const SCALED_EXPONENT_MAX: i32 = -32;

/// `significand` × 2^`exponent`
#[derive(Clone, Copy)]
struct Binary {
    significand: u64,
    exponent: i32,
}

/// `significand` × 10^`exponent`
pub(super) struct Decimal {
    pub(super) significand: u64,
    pub(super) exponent: i32,
}

static POWERS: [Binary; POWER_COUNT] = {
    let mut powers = [Binary { significand: 0, exponent: 0 }; POWER_COUNT];
    let mut index = 0;
    while index < POWER_COUNT {
        powers[index] = power_of_ten(FIRST_POWER + index as i32 * POWER_STEP);
        index += 1;
    }
    powers
};

/// Computes a power of ten, rounded to 64 bits. Intermediate results keep at least 120 bits, so their errors do not
/// affect the result.
const fn power_of_ten(power: i32) -> Binary {
    const SPARE_BITS: u32 = 4;
    let (mut wide, mut exponent) = (1u128 << 123, -123);
    let mut steps = power.unsigned_abs();
    while steps > 0 {
        wide = if power > 0 { wide * 10 } else { wide / 10 };
        let zeros = wide.leading_zeros();
        wide = (wide << zeros) >> SPARE_BITS;
        exponent += SPARE_BITS as i32 - zeros as i32;
        steps -= 1;
    }
    Binary { significand: ((wide + (1 << 59)) >> 60) as u64, exponent: exponent + 60 }
}

/// Returns the cached power of ten that scales a value with this binary exponent into range, and its decimal exponent.
fn scale_for(exponent: i32) -> (Binary, i32) {
    let estimate = (f64::from(-exponent - 87) * LOG10_2) as i32;
    let mut index = (estimate - FIRST_POWER) / POWER_STEP;
    loop {
        let power = POWERS[index as usize];
        match exponent + power.exponent + 64 {
            ..SCALED_EXPONENT_MIN => index += 1,
            SCALED_EXPONENT_MIN..=SCALED_EXPONENT_MAX => return (power, FIRST_POWER + index * POWER_STEP),
            _ => index -= 1,
        }
    }
}

/// Converts the magnitude of a finite, non-zero double.
pub(super) fn decimal_of(value: f64) -> Decimal {
    const HIDDEN_BIT: u64 = 1 << 52;
    let fraction = value.to_bits() & (HIDDEN_BIT - 1);
    let (significand, exponent) = match (value.to_bits() >> 52) as i32 & 0x7ff {
        0 => (fraction, -1074),
        biased => (fraction | HIDDEN_BIT, biased - 1075),
    };
    // Work in quarter ULPs, since doubles just below a power of two are twice as dense.
    let middle = significand << 2;
    let (low, high) = (middle - if significand == HIDDEN_BIT { 1 } else { 2 }, middle + 2);
    let shift = high.leading_zeros();
    let exponent = exponent - 2 - shift as i32;
    let (scale, power) = scale_for(exponent);
    let scaled =
        |quarters: u64| ((u128::from(quarters << shift) * u128::from(scale.significand) + (1 << 63)) >> 64) as u64;
    // Narrow the interval by the rounding error of the products.
    let (low, middle, high) = (scaled(low) + 1, scaled(middle), scaled(high) - 1);
    let mut decimal = shortest_below(high, high - low, high - middle, (exponent + scale.exponent + 64).unsigned_abs());
    decimal.exponent -= power;
    decimal
}

/// Returns the number with the fewest digits in `high - width..=high`. If there are several, picks the one closest to
/// `high - distance`. These three arguments are fixed-point numbers with `fraction_bits` fractional bits.
fn shortest_below(high: u64, mut width: u64, mut distance: u64, fraction_bits: u32) -> Decimal {
    let one = 1u64 << fraction_bits;
    let (mut significand, mut rest) = (high >> fraction_bits, high & (one - 1));
    let (mut exponent, mut last_digit) = (0, one);
    if rest <= width {
        while rest + ((significand % 10) * last_digit) <= width {
            rest += (significand % 10) * last_digit;
            significand /= 10;
            last_digit *= 10;
            exponent += 1;
        }
    } else {
        while rest >= width {
            (rest, width, distance) = (rest * 10, width * 10, distance * 10);
            significand = significand * 10 + (rest >> fraction_bits);
            rest &= one - 1;
            exponent -= 1;
        }
    }
    while rest < distance && width - rest >= last_digit && (rest + last_digit).abs_diff(distance) < distance - rest {
        significand -= 1;
        rest += last_digit;
    }
    Decimal { significand, exponent }
}
