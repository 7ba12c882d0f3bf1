//! The syntax of a command's arguments, as clients are told it.

/// One argument of a command, for `COMMAND DOCS` and the completion hints of redis-cli.
#[derive(Clone, Copy, Debug)]
pub struct Arg {
    /// Its name.
    pub name: &'static str,
    /// How it is shown to people; empty for its name.
    pub display: &'static str,
    /// What it is.
    pub kind: ArgKind,
    /// The literal word before it or, for [`ArgKind::Token`], the word itself; empty for none.
    pub token: &'static str,
    /// May be left out.
    pub optional: bool,
    /// May stand several times.
    pub multiple: bool,
    /// Its token repeats with it.
    pub multiple_token: bool,
}

/// Kinds of argument, as `COMMAND DOCS` names them.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "Redis's own names")]
pub enum ArgKind {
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
    /// `[COUNT count]`
    pub const COUNT: Self = Self::integer("count").after("COUNT").optional();
    /// `[MATCH pattern]`
    pub const MATCH: Self = Self::pattern("pattern").after("MATCH").optional();
    /// `[ASC|DESC]`
    pub const ORDER: Self = Self::one_of("order", &[Self::word("asc", "ASC"), Self::word("desc", "DESC")]).optional();
    /// `LEFT|RIGHT`, the ends of a list.
    pub const LEFT_OR_RIGHT: &'static [Self] = &[Self::word("left", "LEFT"), Self::word("right", "RIGHT")];
    /// `MIN|MAX`, the ends of a sorted set.
    pub const MIN_OR_MAX: Self = Self::one_of("where", &[Self::word("min", "MIN"), Self::word("max", "MAX")]);

    /// A key covered by the first key spec.
    pub const fn key(name: &'static str) -> Self {
        Self::new(name, ArgKind::Key(0))
    }
    /// A key covered by key spec `index`.
    pub const fn key_at(name: &'static str, index: u8) -> Self {
        Self::new(name, ArgKind::Key(index))
    }
    /// A string.
    pub const fn string(name: &'static str) -> Self {
        Self::new(name, ArgKind::String)
    }
    /// An integer.
    pub const fn integer(name: &'static str) -> Self {
        Self::new(name, ArgKind::Integer)
    }
    /// A floating-point number.
    pub const fn double(name: &'static str) -> Self {
        Self::new(name, ArgKind::Double)
    }
    /// A glob pattern.
    pub const fn pattern(name: &'static str) -> Self {
        Self::new(name, ArgKind::Pattern)
    }
    /// A Unix time.
    pub const fn unix_time(name: &'static str) -> Self {
        Self::new(name, ArgKind::UnixTime)
    }
    /// A literal word.
    pub const fn word(name: &'static str, token: &'static str) -> Self {
        let mut arg = Self::new(name, ArgKind::Token);
        arg.token = token;
        arg
    }
    /// One of several.
    pub const fn one_of(name: &'static str, choices: &'static [Arg]) -> Self {
        Self::new(name, ArgKind::OneOf(choices))
    }
    /// Several in a row.
    pub const fn block(name: &'static str, parts: &'static [Arg]) -> Self {
        Self::new(name, ArgKind::Block(parts))
    }
    /// The same argument, after a literal word.
    pub const fn after(mut self, token: &'static str) -> Self {
        self.token = token;
        self
    }
    /// The same argument, which may be left out.
    pub const fn optional(mut self) -> Self {
        self.optional = true;
        self
    }
    /// The same argument, which may stand several times.
    pub const fn multiple(mut self) -> Self {
        self.multiple = true;
        self
    }
    /// The same argument, whose token is repeated with it.
    pub const fn repeated_token(mut self) -> Self {
        self.multiple_token = true;
        self
    }
    /// The same argument, shown to people by another name.
    pub const fn shown_as(mut self, display: &'static str) -> Self {
        self.display = display;
        self
    }
}
