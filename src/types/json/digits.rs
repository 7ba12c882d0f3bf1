//! Finds the numbers in JSON text that a 64-bit integer or float cannot hold. Valkey keeps the text of every number.

/// The most significant digits with which programs print a float.
const FLOAT_DIGITS_MAX: usize = 17;

/// Returns the first number in `text` that would read back with another value.
pub(crate) fn rounded_number(text: &[u8]) -> Option<&str> {
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        let start = at;
        at += 1;
        if byte == b'"' {
            while text.get(at).is_some_and(|&it| it != b'"') {
                at += 1 + usize::from(text[at] == b'\\');
            }
            at += 1;
        } else if byte == b'-' || byte.is_ascii_digit() {
            at += text[at..].iter().take_while(|it| it.is_ascii_digit() || b"+-.eE".contains(it)).count();
            let number = str::from_utf8(&text[start..at]).ok()?;
            if is_rounded(number) {
                return Some(number);
            }
        }
    }
    None
}

fn significant_digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
}

fn is_rounded(number: &str) -> bool {
    let is_short = number.len() <= f64::DIGITS as usize && !number.contains(['e', 'E']);
    if is_short || number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok() {
        return false;
    }
    let (Ok(float), digits) = (number.parse::<f64>(), significant_digits(number)) else { return false };
    // `0.10000000000000001` is the float 0.1, printed with all its digits.
    let printed = || [format!("{float:e}"), format!("{float:.*e}", digits.len().saturating_sub(1))];
    digits.len() > FLOAT_DIGITS_MAX || printed().iter().all(|it| significant_digits(it) != digits)
}

#[cfg(test)]
mod tests {
    use super::rounded_number;

    #[test]
    fn only_numbers_that_lose_digits_are_found() {
        for kept in
            ["0e9", "-9223372036854775808", "18446744073709551615", "0.10000000000000001", "1.50E+300", "5e-324"]
        {
            assert_eq!(rounded_number(kept.as_bytes()), None, "{kept}");
        }
        assert_eq!(rounded_number(br#"{"a\"18446744073709551617":100000000000000000000000}"#), None);
        for lost in ["18446744073709551616", "-9223372036854775809", "9007199254740993.0", "1e-400", "1e400"] {
            assert_eq!(rounded_number(format!(r#"["\\",true,{lost}]"#).as_bytes()), Some(lost));
        }
    }
}
