//! A Lua 5.1 tokenizer. It skips comments, whitespace and the shebang line.
//!
//! Apart from splitting numbers such as `1.5`, it finds the same tokens as Lua in any source that compiles and has no
//! NUL byte in a number. It runs in linear time on any input.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'t> {
    /// A name, a keyword, or the digits and letters of a number.
    Name(&'t [u8]),
    /// The contents of a string literal. Escape sequences are not decoded.
    String(&'t [u8]),
    Symbol(&'t [u8]),
}

#[derive(Clone)]
pub(super) struct Tokens<'t>(&'t [u8]);

pub(super) fn is_in_name(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

impl<'t> Tokens<'t> {
    pub(super) fn of(text: &'t [u8]) -> Self {
        let mut tokens = Self(text);
        if text.starts_with(b"#!") {
            tokens.advance_while(|&byte| byte != b'\n');
        }
        tokens
    }

    /// Returns the next `N` tokens without consuming them, padded with empty symbols at the end of the input.
    pub(super) fn peek<const N: usize>(&self) -> [Token<'t>; N] {
        let mut ahead = self.clone();
        std::array::from_fn(|_| ahead.next().unwrap_or(Token::Symbol(b"")))
    }

    fn advance(&mut self, bytes: usize) -> &'t [u8] {
        self.0.split_off(..bytes.min(self.0.len())).unwrap_or_default()
    }

    fn advance_while(&mut self, mut test: impl FnMut(&u8) -> bool) -> &'t [u8] {
        self.advance(self.0.iter().take_while(|byte| test(byte)).count())
    }

    /// Consumes `[[…]]` or `[==[…]==]` if the input starts with such a bracket, and returns the contents.
    fn long_string(&mut self) -> Option<&'t [u8]> {
        let level = self.0.strip_prefix(b"[")?.iter().take_while(|&&byte| byte == b'=').count();
        self.0 = self.0[1 + level..].strip_prefix(b"[")?;
        let end = [&b"]"[..], &b"=".repeat(level), b"]"].concat();
        let contents = self.advance(memchr::memmem::find(self.0, &end).unwrap_or(usize::MAX));
        self.advance(end.len());
        Some(contents)
    }

    fn quoted_string(&mut self) -> &'t [u8] {
        let (quote, mut is_escaped) = (self.advance(1)[0], false);
        let contents = self.advance_while(|&byte| {
            let is_inside = is_escaped || byte != quote;
            is_escaped = !is_escaped && byte == b'\\';
            is_inside
        });
        self.advance(1);
        contents
    }
}

impl<'t> Iterator for Tokens<'t> {
    type Item = Token<'t>;

    fn next(&mut self) -> Option<Token<'t>> {
        loop {
            self.advance_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r'));
            let Some(comment) = self.0.strip_prefix(b"--") else { break };
            self.0 = comment;
            if self.long_string().is_none() {
                self.advance_while(|byte| !matches!(byte, b'\n' | b'\r'));
            }
        }
        Some(match self.0 {
            [] => return None,
            [b'"' | b'\'', ..] => Token::String(self.quoted_string()),
            [first, ..] if is_in_name(first) => Token::Name(self.advance_while(is_in_name)),
            [b'.', ..] => Token::Symbol(self.advance_while(|&byte| byte == b'.')),
            [b'=' | b'~' | b'<' | b'>', b'=', ..] => Token::Symbol(self.advance(2)),
            _ => self.long_string().map_or_else(|| Token::Symbol(self.advance(1)), Token::String),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_strings_end_where_lua_ends_them() {
        for (text, wanted) in [
            ("#!lua name=it's\na", "a"),
            ("a -- it's\rb --[ c\nd", "a b d"),
            ("a --[==[ ]] \n ]=] ]==] b ---[[\nc --]]", "a b c"),
            (r#"'--' "\"" '\\' a"#, r#"<--> <\"> <\\> a"#),
            ("'a\\\r\nb' t[ [=[']]]=] ]", "<a\\\r\nb> t [ <']]> ]"),
            ("a..b.c\x0b~=- -1", "a .. b . c ~= - - 1"),
            ("a 'open", "a <open>"),
            ("a [[open", "a <open>"),
        ] {
            let shown = Tokens::of(text.as_bytes()).map(|token| match token {
                Token::String(contents) => [b"<", contents, b">"].concat(),
                Token::Name(text) | Token::Symbol(text) => text.to_vec(),
            });
            assert_eq!(String::from_utf8_lossy(&Vec::from_iter(shown).join(&b' ')), wanted);
        }
    }
}
