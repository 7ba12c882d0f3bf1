//! The expressions of APPLY and FILTER.

use std::cmp::Ordering;

use super::functions::{FUNCTIONS, Function};
use crate::search::budget::Budget;
use crate::search::error::{Result, invalid, quoted};
use crate::search::query::scanner::Scanner;
use crate::search::text::take_escaped;
use crate::search::value::Value;

const COMPARISONS: &[&str] = &["==", "!=", "<=", ">=", "<", ">"];
/// Binary operators by ascending precedence.
const OPERATORS: [&[&str]; 6] = [&["||"], &["&&"], COMPARISONS, &["+", "-"], &["*", "/", "%"], &["^"]];

/// Maps a property name to its column index.
pub(in crate::search) type Resolve<'r> = dyn FnMut(&[u8]) -> Result<usize> + 'r;

/// How an expression treats missing fields.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::search) enum Rules {
    /// For APPLY and FILTER steps.
    Aggregation,
    /// For the FILTER of FT.CREATE. As in Redis, a comparison with a missing field is false, and any other use of one
    /// is an error except in `exists`, `&&` and `||`.
    IndexFilter,
}

impl Rules {
    fn rejects(self, value: &Value) -> bool {
        self == Self::IndexFilter && matches!(value, Value::Absent)
    }

    fn require(self, value: &Value) -> Result<()> {
        if self.rejects(value) { invalid("the document lacks a field") } else { Ok(()) }
    }
}

pub(in crate::search) struct Expression {
    root: Node,
    rules: Rules,
}

enum Node {
    Constant(Value),
    Column(usize),
    Not(Box<Node>),
    /// Equal-precedence operators, applied left to right. Flat, because a tree could be too deep for recursion.
    Chain(Box<Node>, Vec<(&'static str, Node)>),
    Call(&'static Function, Vec<Node>),
}

impl Expression {
    pub(in crate::search) fn parse(scanner: &mut Scanner<'_>, rules: Rules, resolve: &mut Resolve<'_>) -> Result<Self> {
        let root = Node::chain(scanner, 0, resolve)?;
        if scanner.peek().is_none() { Ok(Self { root, rules }) } else { scanner.error("expected an operator") }
    }

    pub(in crate::search) fn evaluate(&self, row: &[Value], budget: &Budget) -> Result<Value> {
        self.root.evaluate(row, self.rules, budget)
    }
}

impl Node {
    fn chain(scanner: &mut Scanner<'_>, precedence: usize, resolve: &mut Resolve<'_>) -> Result<Self> {
        let Some(operators) = OPERATORS.get(precedence) else {
            scanner.enter()?;
            return Self::operand(scanner, resolve).inspect(|_| scanner.leave());
        };
        let (first, mut rest) = (Self::chain(scanner, precedence + 1, resolve)?, Vec::new());
        while let Some(operator) = operators.iter().find(|operator| scanner.accept(operator)) {
            // `^` is right-associative.
            scanner.enter()?;
            rest.push((*operator, Self::chain(scanner, precedence + usize::from(*operator != "^"), resolve)?));
            scanner.leave();
        }
        Ok(if rest.is_empty() { first } else { Self::Chain(Box::new(first), rest) })
    }

    fn operand(scanner: &mut Scanner<'_>, resolve: &mut Resolve<'_>) -> Result<Self> {
        if let Some(sign) = ["!", "-", "+"].into_iter().find(|sign| scanner.accept(sign)) {
            let (operand, zero) = (Self::chain(scanner, OPERATORS.len(), resolve)?, Self::Constant(Value::Number(0.0)));
            return Ok(if sign == "!" {
                Self::Not(Box::new(operand))
            } else {
                Self::Chain(Box::new(zero), vec![(sign, operand)])
            });
        }
        if scanner.accept("(") {
            let inner = Self::chain(scanner, 0, resolve)?;
            return scanner.expect(")").map(|()| inner);
        }
        if scanner.accept("@") {
            return resolve(&scanner.word()?).map(Self::Column);
        }
        if let Some(value) = scanner.parameter()? {
            return Ok(Self::Constant(Value::Text(value.to_vec())));
        }
        if let Some(mut text) = scanner.in_quotes() {
            return Ok(Self::Constant(Value::Text(take_escaped(&mut text, |_| true))));
        }
        let text = scanner.rest;
        let is_in_number = |&at: &usize| match text[at] {
            b'+' | b'-' => text[..at].last().is_some_and(|it| it.eq_ignore_ascii_case(&b'e')),
            byte => byte.is_ascii_alphanumeric() || byte == b'.',
        };
        let (digits, rest) = text.split_at((0..text.len()).take_while(is_in_number).count());
        if let Some(number) = Value::from_digits(digits) {
            scanner.rest = rest;
            return Ok(Self::Constant(if number.is_long() { number } else { number.rounded() }));
        }
        match scanner.word()?.to_ascii_lowercase() {
            name if name == b"null" => Ok(Self::Constant(Value::Null)),
            name => Self::call(&name, scanner, resolve),
        }
    }

    fn call(name: &[u8], scanner: &mut Scanner<'_>, resolve: &mut Resolve<'_>) -> Result<Self> {
        let Some(function) = FUNCTIONS.iter().find(|function| function.name.as_bytes() == name) else {
            return scanner.error(format!("Unknown function name '{}'", quoted(name)));
        };
        let mut args = scanner.expect("(").map(|()| Vec::new())?;
        while !scanner.accept(")") {
            if !args.is_empty() {
                scanner.expect(",")?;
            }
            args.push(Self::chain(scanner, 0, resolve)?);
        }
        if !function.arity.contains(&args.len()) {
            return scanner.error(format!("wrong number of arguments for function '{}'", function.name));
        }
        Ok(Self::Call(function, args))
    }

    fn evaluate(&self, row: &[Value], rules: Rules, budget: &Budget) -> Result<Value> {
        let holds =
            |node: &Self| node.evaluate(row, rules, budget).and_then(|it| rules.require(&it).map(|()| it.is_true()));
        let value = match self {
            Self::Constant(value) => value.clone(),
            Self::Column(column) => row[*column].clone(),
            Self::Not(operand) => Value::from(!holds(operand)?),
            Self::Chain(first, rest) => {
                rest.iter().try_fold(first.evaluate(row, rules, budget)?, |left, (operator, right)| {
                    match (*operator, left.is_true()) {
                        ("||", is_true @ true) | ("&&", is_true @ false) => Ok(is_true.into()),
                        _ if rules.rejects(&left) && COMPARISONS.contains(operator) => Ok(false.into()),
                        _ => apply(operator, &left, &right.evaluate(row, rules, budget)?, rules),
                    }
                })?
            }
            Self::Call(function, args) if function.name == "case" => {
                args[if holds(&args[0])? { 1 } else { 2 }].evaluate(row, rules, budget)?
            }
            Self::Call(function, args) => {
                let kept =
                    |arg: &Self| arg.evaluate(row, rules, budget).and_then(|it| budget.keep(it.bytes()).map(|()| it));
                let args = args.iter().map(kept).collect::<Result<Vec<Value>>>()?;
                budget.release(args.iter().map(Value::bytes).sum());
                if function.name != "exists" {
                    args.iter().try_for_each(|arg| rules.require(arg))?;
                }
                match (function.run)(&args) {
                    Some(value) => value,
                    None if args.iter().any(Value::is_missing) => Value::Null,
                    None => return invalid(format!("Invalid argument for function '{}'", function.name)),
                }
            }
        };
        budget.spend(1 + value.bytes() / 64).map(|()| value)
    }
}

/// A missing value is neither less nor greater than another. Arithmetic on it gives null, except that
/// `Value::Absent` is an error in an index filter.
fn apply(operator: &str, left: &Value, right: &Value, rules: Rules) -> Result<Value> {
    let numbers = || Some((left.exact()?, right.exact()?));
    let has_number = left.double().or(right.double()).is_some();
    let compare = |holds: fn(Ordering) -> bool| match has_number.then(numbers) {
        _ if rules.rejects(right) => Ok(false.into()),
        _ if left.is_missing() != right.is_missing() => Ok(Value::from(operator == "!=")),
        Some(Some((one, other))) => Ok(one.compare_numbers(&other).map_or(operator == "!=", holds).into()),
        Some(None) if !matches!(operator, "==" | "!=") => invalid("Error converting string to number"),
        _ => Ok(holds(left.cmp(right)).into()),
    };
    let compute = |of_doubles: fn(f64, f64) -> f64, of_integers: fn(i128, i128) -> Option<i128>| match numbers() {
        Some((one, other)) => Ok(one.compute(&other, of_doubles, of_integers)),
        None if left.is_missing() || right.is_missing() => {
            rules.require(left).and(rules.require(right)).map(|()| Value::Null)
        }
        None => invalid(format!("Could not convert an operand of `{operator}` to a number")),
    };
    match operator {
        "==" => compare(Ordering::is_eq),
        "!=" => compare(Ordering::is_ne),
        "<" => compare(Ordering::is_lt),
        "<=" => compare(Ordering::is_le),
        ">" => compare(Ordering::is_gt),
        ">=" => compare(Ordering::is_ge),
        "+" => compute(|one, other| one + other, i128::checked_add),
        "-" => compute(|one, other| one - other, i128::checked_sub),
        "*" => compute(|one, other| one * other, i128::checked_mul),
        "/" => compute(|one, other| one / other, |one, other| (one.checked_rem(other)? == 0).then(|| one / other)),
        "%" => compute(|one, other| one % other, i128::checked_rem),
        "^" => compute(libm::pow, |base, exponent| base.checked_pow(exponent.try_into().ok()?)),
        _ => Ok(right.is_true().into()),
    }
}
