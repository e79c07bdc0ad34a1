//! The selector syntax tree and its evaluation.

use super::pattern::Pattern;
use super::value::{Arithmetic, Comparison, Value, compare};

/// Looks up a message header by name.
pub(super) type Headers<'f, 'h> = &'f dyn Fn(&str) -> Option<Value<'h>>;

/// A syntax tree node. A chain such as `a AND b AND c` is one flat list, so the tree's depth is bounded by the selector's
/// nesting depth.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Expression {
    Header(String),
    Text(String),
    Integer(i64),
    Float(f64),
    Bool(bool),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
    Compare(Box<[Self; 2]>, Operator),
    In(String, Vec<Self>),
    Like(String, Pattern),
    IsNull(String),
    Arithmetic(Box<Self>, Vec<(Arithmetic, Self)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Operator {
    /// Applies the operator to a comparison result; `None` is unknown.
    fn evaluate(self, comparison: Comparison) -> Option<bool> {
        match (self, comparison) {
            (Self::Equal, Comparison::Different) => Some(false),
            (Self::NotEqual, Comparison::Different) => Some(true),
            (_, Comparison::Different) => None,
            (_, Comparison::Ordered(ordering)) => Some(match self {
                Self::Equal => ordering.is_eq(),
                Self::NotEqual => ordering.is_ne(),
                Self::Less => ordering.is_lt(),
                Self::LessOrEqual => ordering.is_le(),
                Self::Greater => ordering.is_gt(),
                Self::GreaterOrEqual => ordering.is_ge(),
            }),
        }
    }
}

/// The static type of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A header value, which converts to any required type.
    Header,
    Text,
    Number,
    Condition,
}

impl Expression {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Header(_) => Kind::Header,
            Self::Text(_) => Kind::Text,
            Self::Integer(_) | Self::Float(_) | Self::Arithmetic(..) => Kind::Number,
            _ => Kind::Condition,
        }
    }

    /// Evaluates the expression as a condition; `None` is unknown.
    pub(super) fn evaluate(&self, headers: Headers<'_, '_>) -> Option<bool> {
        match self {
            Self::Not(condition) => condition.evaluate(headers).map(|outcome| !outcome),
            Self::And(conditions) => short_circuit(
                conditions.iter().map(|condition| condition.evaluate(headers)),
                false,
            ),
            Self::Or(conditions) => short_circuit(
                conditions.iter().map(|condition| condition.evaluate(headers)),
                true,
            ),
            Self::Compare(sides, operator) => {
                let [left, right] = &**sides;
                operator.evaluate(compare(left.value(headers)?, right.value(headers)?)?)
            }
            Self::In(name, list) => {
                let value = headers(name)?;
                let is_equal = |item: &Self| Operator::Equal.evaluate(compare(value, item.value(headers)?)?);
                short_circuit(list.iter().map(is_equal), true)
            }
            Self::Like(name, pattern) => Some(pattern.matches(headers(name)?.text()?)),
            Self::IsNull(name) => Some(headers(name).is_none()),
            _ => self.value(headers)?.as_bool(),
        }
    }

    /// Evaluates the expression as a value; `None` is unknown.
    fn value<'v, 'h: 'v>(&'v self, headers: Headers<'_, 'h>) -> Option<Value<'v>> {
        match self {
            Self::Header(name) => headers(name),
            Self::Text(text) => Some(Value::Text(text)),
            Self::Integer(number) => Some(Value::Integer(*number)),
            Self::Float(number) => Some(Value::Float(*number)),
            Self::Bool(truth) => Some(Value::Bool(*truth)),
            Self::Arithmetic(first, others) => {
                let first = first.value(headers)?.number()?;
                others.iter().try_fold(first, |left, (operator, right)| {
                    operator.apply(left, right.value(headers)?)
                })
            }
            _ => self.evaluate(headers).map(Value::Bool),
        }
    }
}

/// Three-valued AND (`decisive` is false) or OR (true). Short-circuits at the first condition that equals `decisive`.
fn short_circuit(conditions: impl Iterator<Item = Option<bool>>, decisive: bool) -> Option<bool> {
    let mut result = Some(!decisive);
    for outcome in conditions {
        match outcome {
            Some(outcome) if outcome == decisive => return Some(decisive),
            Some(_) => {}
            None => result = None,
        }
    }
    result
}
