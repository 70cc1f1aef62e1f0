//! Counters: values that are integers of 64 bits in decimal text.

use bytes::Bytes;

/// The size of the longest counter.
pub const BYTES_MAX: usize = 20;

/// Bytes of a value that an error shows.
const SHOWN_BYTES_MAX: usize = 40;

/// Why nothing can be added to a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CounterError {
    /// The value, whose start this holds, is no integer.
    #[error("the value '{0}' is not a decimal integer of 64 bits")]
    NotANumber(String),
    /// The sum of these two numbers is too large or too small.
    #[error("the sum of {0} and {1} exceeds 64 bits")]
    Overflow(i64, i64),
}

/// The number in a value.
pub fn parse(value: &[u8]) -> Result<i64, CounterError> {
    let number = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| {
        let shown = String::from_utf8_lossy(&value[..value.len().min(SHOWN_BYTES_MAX)]);
        let rest = if value.len() > SHOWN_BYTES_MAX { "…" } else { "" };
        CounterError::NotANumber(format!("{}{rest}", shown.escape_debug()))
    })
}

/// The sum of two numbers.
pub fn sum(number: i64, amount: i64) -> Result<i64, CounterError> {
    number.checked_add(amount).ok_or(CounterError::Overflow(number, amount))
}

/// The value of a counter after an addition. An absent key counts as 0.
pub fn add(value: Option<&[u8]>, amount: i64) -> Result<Bytes, CounterError> {
    Ok(sum(value.map_or(Ok(0), parse)?, amount)?.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_integers_of_64_bits_are_counters() {
        let sum = |value: &str, step| add(Some(value.as_bytes()), step).map_err(|e| e.to_string());
        assert_eq!(add(None, -3).unwrap(), "-3");
        assert_eq!(sum("-1", 2).unwrap(), "1");
        for value in ["", "1.5", "5\n", " 5", "0x10", "9223372036854775808"] {
            assert!(sum(value, 1).unwrap_err().contains("not a decimal integer"), "{value}");
        }
        assert!(sum(&"a".repeat(1_000), 1).unwrap_err().len() < 100);
        assert!(sum(&i64::MAX.to_string(), 1).unwrap_err().contains("exceeds"));
        assert!(sum("-1", i64::MIN).unwrap_err().contains("exceeds"));
    }
}
