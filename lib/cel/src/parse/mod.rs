//! A recursive descent parser. It takes linear time and stops at the first error.

mod lexer;
mod macros;

use crate::ast::{Expr, ExprKind, Item, Logic, Selection};
use crate::error::Issue;
use crate::escape::is_reserved;
use crate::value::Value;
use lexer::{Kind, Token};

const MAX_SOURCE_CHARS: usize = 100_000;
/// This bounds the stack of every walk over a tree.
const MAX_NESTING_LEVELS: usize = 100;

type Parsed<'s> = Result<Expr<'s>, Issue>;

pub(crate) fn parse(source: &str, has_bind: bool) -> Parsed<'_> {
    let size = source.chars().count();
    if size > MAX_SOURCE_CHARS {
        let message = format!(
            "expression code point size exceeds limit: size: {size}, limit {MAX_SOURCE_CHARS}"
        );
        return Err(Issue::new(0, message));
    }
    let mut parser = Parser { tokens: lexer::tokenize(source)?, at: 0, depth: 0, has_bind };
    let expr = parser.expression()?;
    if parser.peek().kind == Kind::End { Ok(expr) } else { Err(parser.unexpected("<EOF>")) }
}

fn too_deep(offset: usize) -> Issue {
    Issue::new(offset, format!("expression recursion limit exceeded: {MAX_NESTING_LEVELS}"))
}

fn build(offset: usize, kind: ExprKind<'_>) -> Parsed<'_> {
    let below = match &kind {
        ExprKind::Literal(_) | ExprKind::Name(_) => None,
        ExprKind::Select(operand, ..) => Some(operand.height),
        ExprKind::Call { args, .. } | ExprKind::Logic(_, args) => {
            args.iter().map(|arg| arg.height).max()
        }
        ExprKind::List(items) => items.iter().map(|item| item.value.height).max(),
        ExprKind::Map(entries) => {
            entries.iter().map(|(key, item)| key.height.max(item.value.height)).max()
        }
        ExprKind::Object(_, fields) => fields.iter().map(|(.., item)| item.value.height).max(),
        ExprKind::Macro(call, _) => {
            call.filter.iter().chain([&call.target, &call.body]).map(|part| part.height).max()
        }
    };
    match below.unwrap_or(0) + 1 {
        height @ ..=MAX_NESTING_LEVELS => Ok(Expr { offset, height, kind }),
        _ => Err(too_deep(offset)),
    }
}

fn operator<'s>(offset: usize, name: &'s str, args: Vec<Expr<'s>>) -> Parsed<'s> {
    build(offset, ExprKind::Call { name, is_method: false, args })
}

/// The precedence and the function name of a binary operator.
fn binary_operator(symbol: &str) -> Option<(u8, &'static str)> {
    Some(match symbol {
        "||" => (1, "_||_"),
        "&&" => (2, "_&&_"),
        "==" => (3, "_==_"),
        "!=" => (3, "_!=_"),
        "<" => (3, "_<_"),
        "<=" => (3, "_<=_"),
        ">" => (3, "_>_"),
        ">=" => (3, "_>=_"),
        "in" => (3, "@in"),
        "+" => (4, "_+_"),
        "-" => (4, "_-_"),
        "*" => (5, "_*_"),
        "/" => (5, "_/_"),
        "%" => (5, "_%_"),
        _ => return None,
    })
}

/// A chain of `&&` or `||` becomes one node, so that its length does not count as nesting.
fn combine<'s>(offset: usize, name: &'s str, mut left: Expr<'s>, right: Expr<'s>) -> Parsed<'s> {
    let logic = match name {
        "_&&_" => Logic::And,
        "_||_" => Logic::Or,
        _ => return operator(offset, name, vec![left, right]),
    };
    match &mut left.kind {
        ExprKind::Logic(same, terms) if *same == logic && right.height < MAX_NESTING_LEVELS => {
            left.height = left.height.max(right.height + 1);
            left.offset = offset;
            terms.push(right);
            Ok(left)
        }
        _ => build(offset, ExprKind::Logic(logic, vec![left, right])),
    }
}

fn number(offset: usize, sign: &str, text: &str) -> Parsed<'static> {
    let (digits, radix) = text.strip_prefix("0x").map_or((text, 10), |digits| (digits, 16));
    let signed = format!("{sign}{digits}");
    let (value, name) = if let Some(digits) = signed.strip_suffix(['u', 'U']) {
        (u64::from_str_radix(digits, radix).ok().map(Value::Uint), "uint")
    } else if radix == 10 && digits.contains(['.', 'e', 'E']) {
        (signed.parse().ok().filter(|n: &f64| n.is_finite()).map(Value::Double), "double")
    } else {
        (i64::from_str_radix(&signed, radix).ok().map(Value::Int), "int")
    };
    let value = value.ok_or_else(|| Issue::new(offset, format!("invalid {name} literal")))?;
    build(offset, ExprKind::Literal(value))
}

fn quoted(Token { text, offset, .. }: Token<'_>) -> Parsed<'static> {
    let is_bytes = text.starts_with(['b', 'B']);
    let content = lexer::unquote(text, is_bytes)
        .ok_or_else(|| Issue::new(offset, "Syntax error: invalid escape sequence"))?;
    let value = if is_bytes {
        Value::Bytes(content.into())
    } else {
        Value::owned(&String::from_utf8_lossy(&content))
    };
    build(offset, ExprKind::Literal(value))
}

struct Parser<'s> {
    tokens: Vec<Token<'s>>,
    at: usize,
    depth: usize,
    has_bind: bool,
}

impl<'s> Parser<'s> {
    fn peek(&self) -> Token<'s> {
        self.ahead(0)
    }

    fn ahead(&self, distance: usize) -> Token<'s> {
        self.tokens[(self.at + distance).min(self.tokens.len() - 1)]
    }

    fn advance(&mut self) -> Token<'s> {
        let token = self.peek();
        self.at += 1;
        token
    }

    fn accept(&mut self, symbol: &str) -> bool {
        let found = self.peek().text == symbol;
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, symbol: &str) -> Result<(), Issue> {
        if self.accept(symbol) { Ok(()) } else { Err(self.unexpected(&format!("'{symbol}'"))) }
    }

    fn unexpected(&self, expected: &str) -> Issue {
        let Token { text, offset, .. } = self.peek();
        Issue::new(offset, format!("Syntax error: mismatched input '{text}' expecting {expected}"))
    }

    fn identifier(&mut self) -> Result<&'s str, Issue> {
        let Token { kind, text, .. } = self.peek();
        if kind != Kind::Word || matches!(text, "true" | "false" | "null" | "in") {
            return Err(self.unexpected("IDENTIFIER"));
        }
        Ok(self.advance().text)
    }

    fn expression(&mut self) -> Parsed<'s> {
        if self.depth == MAX_NESTING_LEVELS {
            return Err(too_deep(self.peek().offset));
        }
        self.depth += 1;
        let mut parsed = self.binary();
        if self.peek().text == "?" {
            parsed = self.conditional(parsed?);
        }
        self.depth -= 1;
        parsed
    }

    fn conditional(&mut self, condition: Expr<'s>) -> Parsed<'s> {
        let offset = self.advance().offset;
        let then = self.binary()?;
        self.expect(":")?;
        operator(offset, "_?_:_", vec![condition, then, self.expression()?])
    }

    /// Operands wait in `pending` until an operator of no higher precedence follows.
    fn binary(&mut self) -> Parsed<'s> {
        let mut pending: Vec<(Expr<'s>, u8, &'static str, usize)> = Vec::new();
        loop {
            let mut right = self.unary()?;
            let next = binary_operator(self.peek().text);
            let floor = next.map_or(0, |(precedence, _)| precedence);
            while let Some((left, _, name, offset)) = pending.pop_if(|entry| entry.1 >= floor) {
                right = combine(offset, name, left, right)?;
            }
            let Some((precedence, name)) = next else { return Ok(right) };
            pending.push((right, precedence, name, self.advance().offset));
        }
    }

    fn at_negative_number(&self) -> bool {
        let next = self.ahead(1);
        self.peek().text == "-" && next.kind == Kind::Number && !next.text.ends_with(['u', 'U'])
    }

    fn unary(&mut self) -> Parsed<'s> {
        let Token { text: symbol, offset, .. } = self.peek();
        let mut is_applied = false;
        if symbol == "!" || symbol == "-" && !self.at_negative_number() {
            while self.accept(symbol) {
                is_applied = !is_applied;
            }
        }
        let mut operand = self.primary()?;
        while matches!(self.peek().text, "." | "[" | "{") {
            operand = self.suffix(operand)?;
        }
        if !is_applied {
            return Ok(operand);
        }
        operator(offset, if symbol == "!" { "!_" } else { "-_" }, vec![operand])
    }

    fn suffix(&mut self, operand: Expr<'s>) -> Parsed<'s> {
        match self.peek().text {
            "." => self.member(operand),
            "[" => self.index(operand),
            _ => self.object(&operand),
        }
    }

    fn member(&mut self, operand: Expr<'s>) -> Parsed<'s> {
        let offset = self.advance().offset;
        let selection = if self.accept("?") { Selection::Optional } else { Selection::Value };
        let name = self.identifier()?;
        if selection == Selection::Value && self.peek().text == "(" {
            let offset = self.advance().offset;
            let args = self.arguments()?;
            return macros::method(offset, operand, name, args, self.has_bind);
        }
        build(offset, ExprKind::Select(Box::new(operand), name, selection))
    }

    fn index(&mut self, operand: Expr<'s>) -> Parsed<'s> {
        let offset = self.advance().offset;
        let name = if self.accept("?") { "_[?_]" } else { "_[_]" };
        let index = self.expression()?;
        self.expect("]")?;
        operator(offset, name, vec![operand, index])
    }

    fn object(&mut self, name: &Expr<'s>) -> Parsed<'s> {
        let name = name.qualified_name().ok_or_else(|| self.unexpected("an operator"))?;
        let (offset, mut fields) = (self.advance().offset, Vec::new());
        while self.has_next_item("}", fields.is_empty())? {
            let is_optional = self.accept("?");
            let (field, colon) = (self.identifier()?, self.peek().offset);
            self.expect(":")?;
            fields.push((colon, field, Item { value: self.expression()?, is_optional }));
        }
        build(offset, ExprKind::Object(name, fields))
    }

    fn primary(&mut self) -> Parsed<'s> {
        let Token { kind, text, offset } = self.peek();
        match (kind, text) {
            (Kind::Number, _) => number(offset, "", self.advance().text),
            (Kind::Quoted, _) => quoted(self.advance()),
            (_, "-") if self.at_negative_number() => {
                self.advance();
                number(offset, "-", self.advance().text)
            }
            (_, "true" | "false" | "null") => {
                self.advance();
                build(offset, ExprKind::Literal(text.parse().map_or(Value::Null, Value::Bool)))
            }
            (Kind::Word, _) | (_, ".") => self.name(),
            (_, "(") => self.parenthesized(),
            (_, "[") => self.list(),
            (_, "{") => self.map(),
            _ => Err(self.unexpected(
                "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, \
                 NUM_UINT, STRING, BYTES, IDENTIFIER}",
            )),
        }
    }

    fn parenthesized(&mut self) -> Parsed<'s> {
        self.advance();
        let inner = self.expression()?;
        self.expect(")")?;
        Ok(inner)
    }

    fn name(&mut self) -> Parsed<'s> {
        self.accept(".");
        let (offset, name) = (self.peek().offset, self.identifier()?);
        if is_reserved(name) {
            return Err(Issue::new(offset, format!("reserved identifier: {name}")));
        }
        if self.peek().text != "(" {
            return build(offset, ExprKind::Name(name));
        }
        let offset = self.advance().offset;
        macros::function(offset, name, self.arguments()?)
    }

    fn arguments(&mut self) -> Result<Vec<Expr<'s>>, Issue> {
        let mut args = Vec::new();
        while args.is_empty() && self.peek().text != ")" || !args.is_empty() && self.accept(",") {
            args.push(self.expression()?);
        }
        self.expect(")")?;
        Ok(args)
    }

    /// Reads up to the next item of a literal, or past its end. A trailing comma is allowed.
    fn has_next_item(&mut self, close: &str, is_first: bool) -> Result<bool, Issue> {
        if is_first || self.accept(",") {
            return Ok(!self.accept(close));
        }
        self.expect(close).map(|()| false)
    }

    fn list(&mut self) -> Parsed<'s> {
        let (offset, mut items) = (self.advance().offset, Vec::new());
        while self.has_next_item("]", items.is_empty())? {
            let is_optional = self.accept("?");
            items.push(Item { value: self.expression()?, is_optional });
        }
        build(offset, ExprKind::List(items))
    }

    fn map(&mut self) -> Parsed<'s> {
        let (offset, mut entries) = (self.advance().offset, Vec::new());
        while self.has_next_item("}", entries.is_empty())? {
            let is_optional = self.accept("?");
            let key = self.expression()?;
            self.expect(":")?;
            entries.push((key, Item { value: self.expression()?, is_optional }));
        }
        build(offset, ExprKind::Map(entries))
    }
}
