//! Evaluates the expressions of filters and projections.

use std::borrow::Cow;
use std::ops::ControlFlow;

use super::budget::{Budget, Exceeded, Limited};
use super::compare::{all, any, compare};
use super::operand::{Operand, Shape};
use super::syntax::{Arithmetic, Comparison, Expression, Function, Origin, Segment};
use super::{Value, functions, numbers, walk};

/// Limits stack depth. A filter that uses `$` starts a new traversal inside the current one, so their depths add up.
const RECURSION_MAX: usize = 512;

/// Fixed cost of a function call, excluding its arguments and its own work.
const CALL_STEPS: usize = 3;

/// The values of `$` and `@`.
#[derive(Clone, Copy)]
pub(super) struct Scope<'v> {
    root: &'v Value,
    current: &'v Value,
    recursion: usize,
}

impl<'v> Scope<'v> {
    pub(super) fn new(root: &'v Value) -> Self {
        Self { root, current: root, recursion: 0 }
    }

    pub(super) fn current(self) -> &'v Value {
        self.current
    }

    pub(super) fn at(self, current: &'v Value) -> Self {
        Self { current, ..self }
    }

    pub(super) fn deeper(self) -> Limited<Self> {
        if self.recursion == RECURSION_MAX {
            return Err(Exceeded::Depth);
        }
        Ok(Self { recursion: self.recursion + 1, ..self })
    }

    fn start(self, origin: Origin) -> &'v Value {
        match origin {
            Origin::Root => self.root,
            Origin::Current => self.current,
        }
    }

    /// Evaluates a condition. A path is true if it has a match, regardless of the matched value.
    pub(super) fn test(self, condition: &'v Expression<'_>, budget: &mut Budget) -> Limited<bool> {
        let scope = self.deeper()?;
        budget.charge(1)?;
        budget.with_temporary_memory(|budget| match condition {
            Expression::Or(operands) => any(operands, |operand| scope.test(operand, budget)),
            Expression::And(operands) => all(operands, |operand| scope.test(operand, budget)),
            Expression::Not(operand) => Ok(!scope.test(operand, budget)?),
            Expression::Compare(left, operator, right) => scope.comparison(left, *operator, right, budget),
            Expression::Query(origin, segments) => {
                let flow = walk::walk(segments, scope.start(*origin), scope, budget, &mut |_, _, _| {
                    Ok(ControlFlow::Break(()))
                })?;
                Ok(flow.is_break())
            }
            Expression::Literal(_) => Ok(true),
            Expression::Arithmetic(..) | Expression::Calls(..) | Expression::Nothing => {
                Ok(scope.evaluate(condition, budget)?.values.iter().any(|value| !matches!(**value, Value::Bool(false))))
            }
        })
    }

    pub(super) fn evaluate(self, expression: &'v Expression<'_>, budget: &mut Budget) -> Limited<Operand<'v>> {
        let scope = self.deeper()?;
        budget.charge(1)?;
        match expression {
            Expression::Nothing => Ok(None.into()),
            Expression::Literal(value) => Ok(Operand::single(Some(Cow::Borrowed(value)))),
            Expression::Query(origin, segments) => scope.query(*origin, segments, budget),
            Expression::Arithmetic(first, rest) => scope.arithmetic(first, rest, budget),
            Expression::Calls(receiver, calls) => scope.calls(receiver, calls, budget),
            Expression::Or(_) | Expression::And(_) | Expression::Not(_) | Expression::Compare(..) => {
                Ok(Some(Value::Bool(scope.test(expression, budget)?)).into())
            }
        }
    }

    pub(super) fn query(self, origin: Origin, segments: &[Segment<'_>], budget: &mut Budget) -> Limited<Operand<'v>> {
        // Charge for `is_static`, which may read all segments even if the first one matches nothing.
        budget.charge(segments.len() / 4)?;
        if walk::is_static(segments) {
            return Ok(Operand::single(walk::follow(segments, self.start(origin), budget)?));
        }
        let mut matches = Operand::empty(Shape::Matches);
        let _ = walk::walk(segments, self.start(origin), self, budget, &mut |node, _, budget| {
            matches.push(node, false, budget).map(ControlFlow::Continue)
        })?;
        Ok(matches)
    }

    fn comparison(
        self,
        left: &'v Expression<'_>,
        operator: Comparison,
        right: &'v Expression<'_>,
        budget: &mut Budget,
    ) -> Limited<bool> {
        // Redis does not match a pattern against a literal.
        if operator == Comparison::Matches && matches!(left, Expression::Literal(_)) {
            return Ok(false);
        }
        let [left_is_path, right_is_path] = [left, right].map(|side| matches!(side, Expression::Query(..)));
        let (left, right) = (self.evaluate(left, budget)?, self.evaluate(right, budget)?);
        // A path without matches is unequal to everything, but a failed computation makes every comparison false.
        if (!left_is_path && left.is_nothing()) || (!right_is_path && right.is_nothing()) {
            return Ok(false);
        }
        let equal = if left_is_path && right_is_path { Comparison::Identical } else { Comparison::Equal };
        let (operator, negated) = match operator {
            Comparison::Equal => (equal, false),
            Comparison::NotEqual => (equal, true),
            Comparison::NotIn => (Comparison::In, true),
            _ => (operator, false),
        };
        Ok(compare(left, operator, right, budget)? != negated)
    }

    fn arithmetic(
        self,
        first: &'v Expression<'_>,
        rest: &'v [(Arithmetic, Expression<'_>)],
        budget: &mut Budget,
    ) -> Limited<Operand<'v>> {
        let mut result = self.evaluate(first, budget)?;
        for (operator, operand) in rest {
            let operand = self.evaluate(operand, budget)?;
            let (Some(left), Some(right)) = (result.only(), operand.only()) else { return Ok(None.into()) };
            budget.charge(numbers::binary_steps(left, *operator, right))?;
            result = numbers::binary(left, *operator, right).into();
        }
        Ok(result)
    }

    fn calls(
        self,
        receiver: &'v Expression<'_>,
        calls: &'v [(Function, Vec<Expression<'_>>)],
        budget: &mut Budget,
    ) -> Limited<Operand<'v>> {
        let mut result = self.evaluate(receiver, budget)?;
        for (function, expressions) in calls {
            budget.charge(CALL_STEPS + expressions.len())?;
            let mut arguments = Vec::with_capacity(expressions.len());
            for expression in expressions {
                arguments.push(self.evaluate(expression, budget)?);
            }
            result = functions::call(*function, result, arguments, budget)?;
        }
        Ok(result)
    }
}
