//! Exact decimal numbers with DynamoDB's precision and range.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{Error, reject};
use crate::limits::{NUMBER_DIGITS_MAX, NUMBER_EXPONENT_MAX, NUMBER_EXPONENT_MIN};

/// The number `coefficient × 10^exponent`.
///
/// Each number has one representation: the coefficient has no trailing zero, and zero has the
/// exponent 0. The stored format is the pair of both fields.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "(i128, i16)", into = "(i128, i16)")]
pub struct Number {
    coefficient: i128,
    exponent: i16,
}

impl Number {
    const ZERO: Self = Self { coefficient: 0, exponent: 0 };

    /// The largest integer that does not exceed the number, if it fits.
    pub fn floor_i64(&self) -> Option<i64> {
        let scale = 10i128.checked_pow(self.exponent.unsigned_abs().into());
        let floor = match scale {
            _ if self.exponent >= 0 => self.coefficient.checked_mul(scale?)?,
            Some(scale) => self.coefficient.div_euclid(scale),
            None => -i128::from(self.coefficient < 0),
        };
        floor.try_into().ok()
    }

    /// The exact sum. Fails where the sum would need rounding.
    pub(crate) fn plus(self, other: Self) -> Result<Self, Error> {
        if self == Self::ZERO || other == Self::ZERO {
            return Ok(if self == Self::ZERO { other } else { self });
        }
        let (high, low) =
            if self.exponent > other.exponent { (self, other) } else { (other, self) };
        // With different exponents, the sum keeps the last digit of `low`. An overflow of 128 bits
        // therefore means more than 38 digits.
        let a = 10u128
            .checked_pow(high.exponent.abs_diff(low.exponent).into())
            .and_then(|scale| high.coefficient.unsigned_abs().checked_mul(scale))
            .ok_or_else(too_precise)?;
        let b = low.coefficient.unsigned_abs();
        let digits = if high.coefficient.signum() == low.coefficient.signum() {
            a.checked_add(b).ok_or_else(too_precise)?
        } else {
            a.abs_diff(b)
        };
        let negative = if a > b { high.coefficient < 0 } else { low.coefficient < 0 };
        Self::new(negative, digits, low.exponent.into())
    }

    pub(crate) fn negated(self) -> Self {
        Self { coefficient: -self.coefficient, ..self }
    }

    /// The number's share of an item's size.
    pub(crate) fn bytes(&self) -> usize {
        1 + self.digits().div_ceil(2) as usize
    }

    /// Bytes that sort as the numbers do. Keys store this format:
    ///
    /// | number | bytes |
    /// |---|---|
    /// | negative | 1, the inverted bytes of the positive number after its 3, then 255 |
    /// | zero | 2 |
    /// | positive | 3, the scientific exponent + 130, then each pair of digits + 1 |
    pub(crate) fn key_bytes(&self) -> Vec<u8> {
        if *self == Self::ZERO {
            return vec![2];
        }
        let mut bytes = Vec::with_capacity(self.bytes() + 2);
        bytes.extend([3, (self.scientific_exponent() - NUMBER_EXPONENT_MIN) as u8]);
        let mut rest = self.coefficient.unsigned_abs() * 10u128.pow(self.digits() % 2);
        while rest > 0 {
            bytes.push((rest % 100) as u8 + 1);
            rest /= 100;
        }
        bytes[2..].reverse();
        if self.coefficient < 0 {
            bytes.iter_mut().for_each(|byte| *byte = !*byte);
            bytes[0] = 1;
            // Without this byte, -1 would be a prefix of -1.001 and sort before it.
            bytes.push(255);
        }
        bytes
    }

    fn new(negative: bool, mut digits: u128, mut exponent: i64) -> Result<Self, Error> {
        if digits == 0 {
            return Ok(Self::ZERO);
        }
        while digits.is_multiple_of(10) {
            digits /= 10;
            exponent += 1;
        }
        if digits.ilog10() >= NUMBER_DIGITS_MAX {
            return Err(too_precise());
        }
        let scientific = exponent + i64::from(digits.ilog10());
        if scientific > NUMBER_EXPONENT_MAX {
            reject!("number overflow: the magnitude must be below 1E+{}", NUMBER_EXPONENT_MAX + 1);
        }
        if scientific < NUMBER_EXPONENT_MIN {
            reject!(
                "number underflow: the magnitude must be 0 or at least 1E{NUMBER_EXPONENT_MIN}"
            );
        }
        let coefficient = if negative { -(digits as i128) } else { digits as i128 };
        Ok(Self { coefficient, exponent: exponent as i16 })
    }

    fn digits(&self) -> u32 {
        self.coefficient.unsigned_abs().checked_ilog10().map_or(0, |log| log + 1)
    }

    fn scientific_exponent(&self) -> i64 {
        i64::from(self.exponent) + i64::from(self.digits()) - 1
    }

    /// A pair that sorts as the absolute values of nonzero numbers do.
    fn magnitude(&self) -> (i64, u128) {
        let padding = 10u128.pow(NUMBER_DIGITS_MAX - self.digits());
        (self.scientific_exponent(), self.coefficient.unsigned_abs() * padding)
    }
}

fn too_precise() -> Error {
    Error::validation(format!(
        "a number has more than {NUMBER_DIGITS_MAX} significant digits: round it, or use a string"
    ))
}

impl FromStr for Number {
    type Err = Error;

    /// Reads forms such as `-12`, `+.5` and `1.5E-7`, in time linear in the length of the text.
    fn from_str(text: &str) -> Result<Self, Error> {
        let (mantissa, power) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let ((negative, mantissa), (shrinks, power)) = (split_sign(mantissa), split_sign(power));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let decimal =
            [whole, fraction, power].iter().all(|s| s.bytes().all(|b| b.is_ascii_digit()));
        if !decimal || power.is_empty() || whole.len() + fraction.len() == 0 {
            reject!("a value of type N is not numeric: write a decimal number such as -1.5 or 2E3");
        }
        // An exponent beyond 32 bits is out of range for any text that fits a request.
        let power = i64::from(power.parse().unwrap_or(u32::MAX));
        // Zeros are deferred until the next nonzero digit, so that trailing zeros cannot overflow.
        let (mut digits, mut zeros) = (0u128, 0u32);
        for digit in whole.bytes().chain(fraction.bytes()).skip_while(|&digit| digit == b'0') {
            if digit == b'0' {
                zeros = zeros.saturating_add(1);
                continue;
            }
            digits = 10u128
                .checked_pow(zeros.saturating_add(1))
                .and_then(|scale| digits.checked_mul(scale)?.checked_add((digit - b'0').into()))
                .ok_or_else(too_precise)?;
            zeros = 0;
        }
        let exponent = if shrinks { -power } else { power };
        Self::new(negative, digits, exponent + i64::from(zeros) - fraction.len() as i64)
    }
}

/// Returns whether the sign is a minus, and the text after the sign.
fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.strip_prefix(['-', '+']).unwrap_or(text))
}

/// Writes all digits and never an exponent, as DynamoDB does.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places = usize::from(self.exponent.unsigned_abs());
        if self.exponent >= 0 {
            return write!(f, "{}{:0<places$}", self.coefficient, "");
        }
        let sign = if self.coefficient < 0 { "-" } else { "" };
        let digits = format!("{:01$}", self.coefficient.unsigned_abs(), places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - places);
        write!(f, "{sign}{whole}.{fraction}")
    }
}

impl fmt::Debug for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        self.coefficient.signum().cmp(&other.coefficient.signum()).then_with(|| {
            let order = self.magnitude().cmp(&other.magnitude());
            if self.coefficient < 0 { order.reverse() } else { order }
        })
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl From<u64> for Number {
    fn from(integer: u64) -> Self {
        Self::new(false, integer.into(), 0).expect("20 digits are within all limits")
    }
}

/// From coefficient and exponent.
impl TryFrom<(i128, i16)> for Number {
    type Error = Error;

    fn try_from((coefficient, exponent): (i128, i16)) -> Result<Self, Error> {
        Self::new(coefficient < 0, coefficient.unsigned_abs(), exponent.into())
    }
}

impl From<Number> for (i128, i16) {
    fn from(number: Number) -> Self {
        (number.coefficient, number.exponent)
    }
}
