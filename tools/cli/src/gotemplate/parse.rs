//! From pieces to the tree of a template.

use super::lex::{self, Piece, Token};
use super::{Node, Operand, Pipeline};

/// Blocks and brackets within each other: each takes stack to read and to render.
const MAX_NESTING: usize = 50;

pub fn template(text: &str) -> Result<Vec<Node>, String> {
    let mut reader = Reader { pieces: lex::pieces(text)?.into_iter(), depth: 0, ranges: 0 };
    let (nodes, end) = reader.block()?;
    match end {
        End::Template => Ok(nodes),
        End::Done => Err("unexpected {{end}}".to_owned()),
        End::Else(_) => Err("unexpected {{else}}".to_owned()),
    }
}

struct Reader {
    pieces: std::vec::IntoIter<Piece>,
    depth: usize,
    ranges: usize,
}

/// What a block ended with.
enum End {
    Template,
    Done,
    /// With what followed it: `if ...`.
    Else(Vec<Token>),
}

impl Reader {
    fn block(&mut self) -> Result<(Vec<Node>, End), String> {
        let mut nodes = Vec::new();
        while let Some(piece) = self.pieces.next() {
            let tokens = match piece {
                Piece::Text(text) => {
                    nodes.push(Node::Text(text));
                    continue;
                }
                Piece::Action(tokens) => tokens,
            };
            let word = match tokens.first() {
                Some(Token::Word(word)) => word.as_str(),
                _ => "",
            };
            match word {
                "end" => return Ok((nodes, End::Done)),
                "else" => return Ok((nodes, End::Else(tokens[1..].to_vec()))),
                "if" | "with" | "range" => nodes.push(self.control(&tokens)?),
                "break" | "continue" if self.ranges == 0 => {
                    return Err(format!("{{{{{word}}}}} outside {{{{range}}}}"));
                }
                "break" => nodes.push(Node::Break),
                "continue" => nodes.push(Node::Continue),
                "template" | "define" | "block" => {
                    return Err(format!(
                        "{{{{{word}}}}} is not supported: write its content inline"
                    ));
                }
                _ => nodes.push(Node::Print(pipeline(&tokens)?)),
            }
        }
        Ok((nodes, End::Template))
    }

    fn control(&mut self, tokens: &[Token]) -> Result<Node, String> {
        if self.depth == MAX_NESTING {
            return Err(format!("more than {MAX_NESTING} nested blocks"));
        }
        let Some(Token::Word(word)) = tokens.first() else {
            return Err("missing value for a block".to_owned());
        };
        let condition = pipeline(&tokens[1..])?;
        self.depth += 1;
        let in_range = usize::from(word == "range");
        self.ranges += in_range;
        let (body, end) = self.block()?;
        self.ranges -= in_range;
        let otherwise = match end {
            End::Template => return Err("unexpected EOF".to_owned()),
            End::Done => Vec::new(),
            // `else if` is an `if` within the else, and its end is the end of both.
            End::Else(more) if !more.is_empty() => vec![self.control(&more)?],
            End::Else(_) => match self.block()? {
                (nodes, End::Done) => nodes,
                (_, End::Else(_)) => return Err("unexpected {{else}}".to_owned()),
                (_, End::Template) => return Err("unexpected EOF".to_owned()),
            },
        };
        self.depth -= 1;
        Ok(match word.as_str() {
            "if" => Node::If(condition, body, otherwise),
            "with" => Node::With(condition, body, otherwise),
            _ => Node::Range(condition, body, otherwise),
        })
    }
}

fn pipeline(tokens: &[Token]) -> Result<Pipeline, String> {
    let (pipeline, rest) = commands(tokens, 0)?;
    match rest.first() {
        None => Ok(pipeline),
        Some(token) => Err(format!("unexpected {token:?} in command")),
    }
}

/// `$a, $b :=` at the beginning.
fn variables(tokens: &[Token]) -> Option<(Vec<String>, bool, &[Token])> {
    let plain = |token: &Token| match token {
        Token::Variable(name, fields) if fields.is_empty() => Some(name.clone()),
        _ => None,
    };
    let first = plain(tokens.first()?)?;
    let (names, rest) = match tokens.get(1)? {
        Token::Comma => (vec![first, plain(tokens.get(2)?)?], &tokens[3..]),
        _ => (vec![first], &tokens[1..]),
    };
    match rest.first()? {
        Token::Declare => Some((names, false, &rest[1..])),
        Token::Assign => Some((names, true, &rest[1..])),
        _ => None,
    }
}

/// Up to the end or the bracket that closes; returns what is left.
fn commands(tokens: &[Token], depth: usize) -> Result<(Pipeline, &[Token]), String> {
    if depth > MAX_NESTING {
        return Err(format!("more than {MAX_NESTING} nested parentheses"));
    }
    let (variables, assigns, mut rest) =
        variables(tokens).unwrap_or_else(|| (Vec::new(), false, tokens));
    let (mut done, mut command) = (Vec::new(), Vec::new());
    while let Some((token, after)) = rest.split_first() {
        rest = after;
        let operand = match token {
            Token::Close => {
                rest = &tokens[tokens.len() - after.len() - 1..];
                break;
            }
            Token::Pipe if command.is_empty() => return Err("missing value for command".to_owned()),
            Token::Pipe => {
                done.push(std::mem::take(&mut command));
                continue;
            }
            Token::Open => {
                let (inner, after) = commands(rest, depth + 1)?;
                let Some((Token::Close, after)) = after.split_first() else {
                    return Err("unclosed left paren".to_owned());
                };
                rest = after;
                let mut fields = Vec::new();
                if let Some((Token::Fields { names, glued: true }, after)) = rest.split_first() {
                    fields.clone_from(names);
                    rest = after;
                }
                Operand::Group(Box::new(inner), fields)
            }
            token => operand(token)?,
        };
        command.push(operand);
    }
    if command.is_empty() {
        return Err("missing value for command".to_owned());
    }
    done.push(command);
    Ok((Pipeline { variables, assigns, commands: done }, rest))
}

fn operand(token: &Token) -> Result<Operand, String> {
    Ok(match token {
        Token::Fields { names, .. } => Operand::Dot(names.clone()),
        Token::Variable(name, fields) => Operand::Variable(name.clone(), fields.clone()),
        Token::Text(text) => Operand::Text(text.clone()),
        Token::Int(number) => Operand::Int(*number),
        Token::Float(number) => Operand::Float(*number),
        Token::Word(word) => match word.as_str() {
            "true" => Operand::Bool(true),
            "false" => Operand::Bool(false),
            "nil" => Operand::Nil,
            word if super::functions::is_known(word) => Operand::Function(word.to_owned()),
            word => return Err(format!("function {word:?} not defined")),
        },
        other => return Err(format!("unexpected {other:?} in command")),
    })
}
