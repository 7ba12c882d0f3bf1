//! Argument syntax, as reported to clients by `COMMAND DOCS`.

/// One argument of a command, for `COMMAND DOCS` and the completion hints of redis-cli.
#[derive(Clone, Copy, Debug)]
pub struct Arg {
    pub(crate) name: &'static str,
    /// The display name. If empty, `name` is shown.
    pub(crate) display: &'static str,
    pub(crate) kind: ArgKind,
    /// The keyword that precedes the argument or, for [`ArgKind::Token`], the keyword itself. Empty if there is none.
    pub(crate) token: &'static str,
    pub(crate) optional: bool,
    pub(crate) multiple: bool,
    /// The token is repeated with each occurrence of the argument.
    pub(crate) multiple_token: bool,
}

/// Kinds of argument, as `COMMAND DOCS` names them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ArgKind {
    /// `key`, with the index of its key spec.
    Key(u8),
    String,
    Integer,
    Double,
    Pattern,
    UnixTime,
    Token,
    OneOf(&'static [Arg]),
    Block(&'static [Arg]),
}

impl Arg {
    const fn new(name: &'static str, kind: ArgKind) -> Self {
        Self { name, display: "", kind, token: "", optional: false, multiple: false, multiple_token: false }
    }
    pub(crate) const COUNT: Self = Self::integer("count").after("COUNT").optional();
    pub(crate) const MATCH: Self = Self::pattern("pattern").after("MATCH").optional();
    pub(crate) const ORDER: Self =
        Self::one_of("order", &[Self::word("asc", "ASC"), Self::word("desc", "DESC")]).optional();
    pub(crate) const LEFT_OR_RIGHT: &'static [Self] = &[Self::word("left", "LEFT"), Self::word("right", "RIGHT")];
    pub(crate) const MIN_OR_MAX: Self = Self::one_of("where", &[Self::word("min", "MIN"), Self::word("max", "MAX")]);

    pub(crate) const fn key(name: &'static str) -> Self {
        Self::new(name, ArgKind::Key(0))
    }
    /// A key covered by key spec `index`.
    pub(crate) const fn key_at(name: &'static str, index: u8) -> Self {
        Self::new(name, ArgKind::Key(index))
    }
    pub(crate) const fn string(name: &'static str) -> Self {
        Self::new(name, ArgKind::String)
    }
    pub(crate) const fn integer(name: &'static str) -> Self {
        Self::new(name, ArgKind::Integer)
    }
    pub(crate) const fn double(name: &'static str) -> Self {
        Self::new(name, ArgKind::Double)
    }
    pub(crate) const fn pattern(name: &'static str) -> Self {
        Self::new(name, ArgKind::Pattern)
    }
    pub(crate) const fn unix_time(name: &'static str) -> Self {
        Self::new(name, ArgKind::UnixTime)
    }
    /// A keyword without a value.
    pub(crate) const fn word(name: &'static str, token: &'static str) -> Self {
        let mut arg = Self::new(name, ArgKind::Token);
        arg.token = token;
        arg
    }
    pub(crate) const fn one_of(name: &'static str, choices: &'static [Arg]) -> Self {
        Self::new(name, ArgKind::OneOf(choices))
    }
    pub(crate) const fn block(name: &'static str, parts: &'static [Arg]) -> Self {
        Self::new(name, ArgKind::Block(parts))
    }
    /// Sets the keyword that precedes the argument.
    pub(crate) const fn after(mut self, token: &'static str) -> Self {
        self.token = token;
        self
    }
    pub(crate) const fn optional(mut self) -> Self {
        self.optional = true;
        self
    }
    pub(crate) const fn multiple(mut self) -> Self {
        self.multiple = true;
        self
    }
    pub(crate) const fn repeated_token(mut self) -> Self {
        self.multiple_token = true;
        self
    }
    pub(crate) const fn shown_as(mut self, display: &'static str) -> Self {
        self.display = display;
        self
    }
}
