//! Recursive-descent parser for selectors.

use super::expression::{Expression, Kind, Operator};
use super::pattern::Pattern;
use super::token::{Lexer, Token};
use super::value::{Arithmetic, Value, number};
use super::{Dialect, MAX_BYTES, MAX_DEPTH, MAX_SCANS, Selector, SelectorError};

type Result<T> = std::result::Result<T, SelectorError>;

/// Reserved words, which must be quoted to be used as header names.
const KEYWORDS: [&str; 11] = [
    "AND", "BETWEEN", "ESCAPE", "FALSE", "IN", "IS", "LIKE", "NOT", "NULL", "OR", "TRUE",
];

pub(super) fn parse(text: &str, dialect: Dialect) -> Result<Selector> {
    let mut lexer = Lexer::new(text, dialect);
    if text.len() > MAX_BYTES {
        return Err(lexer.error(0, format!("length exceeds {MAX_BYTES} bytes")));
    }
    let (token, start) = lexer.next()?;
    let mut parser = Parser {
        lexer,
        token,
        start,
        depth: 0,
        scans: 0,
        names: Vec::new(),
    };
    let condition = parser.expect_condition(Parser::or_expression)?;
    match parser.token {
        Token::End => Ok(Selector {
            condition,
            names: parser.names,
        }),
        _ => Err(parser.expected("an operator or end of input")),
    }
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// The lookahead token; `start` is its position.
    token: Token<'a>,
    start: usize,
    depth: usize,
    scans: usize,
    names: Vec<String>,
}

impl<'a> Parser<'a> {
    fn advance(&mut self) -> Result<()> {
        (self.token, self.start) = self.lexer.next()?;
        Ok(())
    }

    fn is_next(&self, word: &str) -> bool {
        match self.token {
            Token::Word(next) => next.eq_ignore_ascii_case(word),
            Token::Symbol(next) => next == word,
            _ => false,
        }
    }

    /// Consumes the keyword or symbol `word` if it is next.
    fn take(&mut self, word: &str) -> Result<bool> {
        let is_next = self.is_next(word);
        if is_next {
            self.advance()?;
        }
        Ok(is_next)
    }

    fn require(&mut self, word: &str) -> Result<()> {
        if self.take(word)? {
            Ok(())
        } else {
            Err(self.expected(word))
        }
    }

    fn expected(&self, what: &str) -> SelectorError {
        let found = match &self.token {
            Token::Number(text) | Token::Word(text) => text,
            Token::Text(_) => "a string",
            Token::Name(name) => name,
            Token::Symbol(symbol) => symbol,
            Token::End => "end of input",
        };
        self.lexer
            .error(self.start, format!("expected {what}, found {found}"))
    }

    /// Runs `part` one nesting level deeper, enforcing the depth limit.
    fn nested(&mut self, part: impl FnOnce(&mut Self) -> Result<Expression>) -> Result<Expression> {
        if self.depth == MAX_DEPTH {
            let what = format!("nesting exceeds {MAX_DEPTH} levels");
            return Err(self.lexer.error(self.start, what));
        }
        self.depth += 1;
        let expression = part(self)?;
        self.depth -= 1;
        Ok(expression)
    }

    /// Checks that `expression` can have type `kind`; `start` is the position to report.
    fn check_type(&self, expression: Expression, kind: Kind, start: usize) -> Result<Expression> {
        if [kind, Kind::Header].contains(&expression.kind()) {
            return Ok(expression);
        }
        let name = match kind {
            Kind::Number => "number",
            _ => "condition",
        };
        Err(self.lexer.error(start, format!("expected a {name}")))
    }

    fn expect_condition(&mut self, part: fn(&mut Self) -> Result<Expression>) -> Result<Expression> {
        let start = self.start;
        let expression = part(self)?;
        self.check_type(expression, Kind::Condition, start)
    }

    fn expect_number(&mut self, part: fn(&mut Self) -> Result<Expression>) -> Result<Expression> {
        let start = self.start;
        let expression = part(self)?;
        self.check_type(expression, Kind::Number, start)
    }

    fn or_expression(&mut self) -> Result<Expression> {
        self.operand_list("OR", Self::and_expression, Expression::Or)
    }

    fn and_expression(&mut self) -> Result<Expression> {
        self.operand_list("AND", Self::not_expression, Expression::And)
    }

    /// Parses one or more operands separated by `keyword`, and joins several with `combine`.
    fn operand_list(
        &mut self,
        keyword: &str,
        part: fn(&mut Self) -> Result<Expression>,
        combine: fn(Vec<Expression>) -> Expression,
    ) -> Result<Expression> {
        let start = self.start;
        let first = part(self)?;
        if !self.is_next(keyword) {
            return Ok(first);
        }
        let mut parts = vec![self.check_type(first, Kind::Condition, start)?];
        while self.take(keyword)? {
            parts.push(self.expect_condition(part)?);
        }
        Ok(combine(parts))
    }

    fn not_expression(&mut self) -> Result<Expression> {
        if !self.take("NOT")? {
            return self.comparison();
        }
        let condition = self.nested(|parser| parser.expect_condition(Self::not_expression))?;
        Ok(Expression::Not(condition.into()))
    }

    fn comparison(&mut self) -> Result<Expression> {
        let start = self.start;
        let left = self.sum()?;
        if self.take("IS")? {
            let is_not_null = self.take("NOT")?;
            self.require("NULL")?;
            let is_null = Expression::IsNull(self.require_header_name(left, start, "IS")?);
            return Ok(negate_if(is_not_null, is_null));
        }
        let is_negated = self.take("NOT")?;
        let condition = if self.take("BETWEEN")? {
            self.between(left, start)?
        } else if self.take("IN")? {
            let name = self.require_header_name(left, start, "IN")?;
            Expression::In(name, self.literal_list()?)
        } else if self.take("LIKE")? {
            let name = self.require_header_name(left, start, "LIKE")?;
            Expression::Like(name, self.pattern()?)
        } else if is_negated {
            return Err(self.expected("BETWEEN, IN or LIKE"));
        } else {
            return self.comparison_tail(left);
        };
        Ok(negate_if(is_negated, condition))
    }

    /// Requires the left operand of `operator` to be a header, and returns its name.
    fn require_header_name(&self, left: Expression, start: usize, operator: &str) -> Result<String> {
        match left {
            Expression::Header(name) => Ok(name),
            _ => Err(self
                .lexer
                .error(start, format!("expected a header name before {operator}"))),
        }
    }

    fn between(&mut self, value: Expression, start: usize) -> Result<Expression> {
        let value = self.check_type(value, Kind::Number, start)?;
        let low = self.expect_number(Self::sum)?;
        self.require("AND")?;
        let high = self.expect_number(Self::sum)?;
        Ok(Expression::And(vec![
            Expression::Compare([value.clone(), low].into(), Operator::GreaterOrEqual),
            Expression::Compare([value, high].into(), Operator::LessOrEqual),
        ]))
    }

    fn literal_list(&mut self) -> Result<Vec<Expression>> {
        let mut items = Vec::new();
        self.require("(")?;
        loop {
            let start = self.start;
            let item = self.unary()?;
            if !matches!(
                item,
                Expression::Text(_) | Expression::Integer(_) | Expression::Float(_)
            ) {
                return Err(self
                    .lexer
                    .error(start, "IN accepts only string and number literals"));
            }
            items.push(item);
            if !self.take(",")? {
                self.require(")")?;
                return Ok(items);
            }
        }
    }

    fn pattern(&mut self) -> Result<Pattern> {
        let start = self.start;
        let pattern = self.take_string_literal("a pattern in single quotes")?;
        let mut escape = None;
        if self.take("ESCAPE")? {
            let start = self.start;
            let text = self.take_string_literal("a character in single quotes")?;
            let mut letters = text.chars();
            escape = letters.next();
            if escape.is_none() || letters.next().is_some() {
                return Err(self.lexer.error(start, "ESCAPE takes one character"));
            }
        }
        let pattern = Pattern::new(&pattern, escape).map_err(|what| self.lexer.error(start, what))?;
        self.count_scans(pattern.max_scans(), start)?;
        Ok(pattern)
    }

    fn count_scans(&mut self, scans: usize, start: usize) -> Result<()> {
        self.scans += scans;
        if self.scans > MAX_SCANS {
            let what = format!("too complex: needs more than {MAX_SCANS} scans of header values");
            return Err(self.lexer.error(start, what));
        }
        Ok(())
    }

    fn take_string_literal(&mut self, what: &str) -> Result<String> {
        let Token::Text(text) = &mut self.token else {
            return Err(self.expected(what));
        };
        let text = std::mem::take(text);
        self.advance()?;
        Ok(text)
    }

    /// Parses an optional comparison operator and right operand after `left`.
    fn comparison_tail(&mut self, left: Expression) -> Result<Expression> {
        let operator = match self.token {
            Token::Symbol("=") => Operator::Equal,
            Token::Symbol("<>") => Operator::NotEqual,
            Token::Symbol("<") => Operator::Less,
            Token::Symbol("<=") => Operator::LessOrEqual,
            Token::Symbol(">") => Operator::Greater,
            Token::Symbol(">=") => Operator::GreaterOrEqual,
            _ => return Ok(left),
        };
        let start = self.start;
        self.advance()?;
        let right = self.sum()?;
        let is_equality = matches!(operator, Operator::Equal | Operator::NotEqual);
        match (left.kind(), right.kind()) {
            (Kind::Header, Kind::Header) => self.count_scans(1, start)?,
            (Kind::Header | Kind::Number, Kind::Header | Kind::Number) => {}
            (left, right) if left != right && left != Kind::Header && right != Kind::Header => {
                return Err(self.lexer.error(start, "operands have incompatible types"));
            }
            _ if !is_equality && self.lexer.dialect == Dialect::Jms => {
                return Err(self
                    .lexer
                    .error(start, "ordering comparisons require numbers: use = or <>"));
            }
            _ => {}
        }
        Ok(Expression::Compare([left, right].into(), operator))
    }

    fn sum(&mut self) -> Result<Expression> {
        const OPERATORS: [(&str, Arithmetic); 2] = [("+", Arithmetic::Add), ("-", Arithmetic::Subtract)];
        self.arithmetic(OPERATORS, Self::product)
    }

    fn product(&mut self) -> Result<Expression> {
        const OPERATORS: [(&str, Arithmetic); 3] = [
            ("*", Arithmetic::Multiply),
            ("/", Arithmetic::Divide),
            ("%", Arithmetic::Remainder),
        ];
        self.arithmetic(OPERATORS, Self::unary)
    }

    fn arithmetic<const N: usize>(
        &mut self,
        operators: [(&str, Arithmetic); N],
        part: fn(&mut Self) -> Result<Expression>,
    ) -> Result<Expression> {
        let start = self.start;
        let first = part(self)?;
        let mut others = Vec::new();
        while let Some((symbol, operator)) = operators.iter().find(|(symbol, _)| self.is_next(symbol)) {
            self.take(symbol)?;
            others.push((*operator, self.expect_number(part)?));
        }
        if others.is_empty() {
            return Ok(first);
        }
        let first = self.check_type(first, Kind::Number, start)?;
        Ok(Expression::Arithmetic(first.into(), others))
    }

    fn unary(&mut self) -> Result<Expression> {
        let is_negative = self.is_next("-");
        if !is_negative && !self.is_next("+") {
            return self.primary();
        }
        self.advance()?;
        if let Token::Number(digits) = self.token {
            return self.number_literal(&format!("{}{digits}", if is_negative { "-" } else { "" }));
        }
        let number = self.nested(|parser| parser.expect_number(Self::unary))?;
        let sign = if is_negative { -1 } else { 1 };
        Ok(Expression::Arithmetic(
            Expression::Integer(sign).into(),
            vec![(Arithmetic::Multiply, number)],
        ))
    }

    /// Consumes a number token; `digits` is its text, including any sign.
    fn number_literal(&mut self, digits: &str) -> Result<Expression> {
        // Java's suffix for long integers.
        let plain = digits.strip_suffix(['l', 'L']).unwrap_or(digits);
        let literal = match number(plain) {
            Some(Value::Integer(number)) => Expression::Integer(number),
            Some(Value::Float(number)) if plain == digits => Expression::Float(number),
            _ => return Err(self.lexer.error(self.start, format!("{digits} is not a number"))),
        };
        self.advance()?;
        Ok(literal)
    }

    fn primary(&mut self) -> Result<Expression> {
        if let Token::Number(digits) = self.token {
            return self.number_literal(digits);
        }
        if self.take("(")? {
            let inner = self.nested(Self::or_expression)?;
            self.require(")")?;
            return Ok(inner);
        }
        if self.take("TRUE")? {
            return Ok(Expression::Bool(true));
        }
        if self.take("FALSE")? {
            return Ok(Expression::Bool(false));
        }
        let is_keyword = |name: &str| KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(name));
        let value = match &mut self.token {
            Token::Text(text) => Expression::Text(std::mem::take(text)),
            Token::Name(name) => Expression::Header(std::mem::take(name)),
            Token::Word(name) if !is_keyword(name) => Expression::Header((*name).to_owned()),
            _ => return Err(self.expected("a value")),
        };
        if let Expression::Header(name) = &value {
            self.names.push(name.clone());
        }
        self.advance()?;
        Ok(value)
    }
}

fn negate_if(is_negated: bool, condition: Expression) -> Expression {
    if is_negated {
        Expression::Not(condition.into())
    } else {
        condition
    }
}
