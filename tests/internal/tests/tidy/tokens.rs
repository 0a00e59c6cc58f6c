//! What a Rust file's token trees show. Unlike its syntax tree, they include the body of every macro.

use proc_macro2::TokenTree::{Group, Ident, Literal, Punct};
use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};

/// Comments, including doc comments, leave no trace here.
#[derive(Default)]
pub(crate) struct Tokens {
    pub(crate) mentions: Vec<Mention>,
    /// The line and source text of each literal.
    pub(crate) literals: Vec<(usize, String)>,
    /// The first line, name and length in lines of each function with a body.
    pub(crate) functions: Vec<(usize, String, usize)>,
}

/// A path, or a lone identifier or keyword. `a::{b, c::*}` mentions `a::b` and `a::c::*`.
pub(crate) struct Mention {
    pub(crate) line: usize,
    pub(crate) path: Vec<String>,
    pub(crate) role: Role,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Role {
    /// `a(…)`, including a function's definition.
    Call,
    /// `.a(…)`, and whether the arguments begin with `&mut`.
    Method {
        lends: bool,
    },
    Macro,
    InAttribute,
    Other,
}

impl Mention {
    pub(crate) fn name(&self) -> &str {
        &self.path[self.path.len() - 1]
    }

    pub(crate) fn find(&self, words: &[&str]) -> Option<&str> {
        self.path.iter().map(String::as_str).find(|segment| words.contains(segment))
    }
}

impl Tokens {
    pub(crate) fn new(stream: TokenStream) -> Self {
        let mut tokens = Self::default();
        tokens.walk(stream, &[], false);
        tokens
    }

    /// `prefix` is the path before the braces of an import.
    fn walk(&mut self, stream: TokenStream, prefix: &[String], in_attribute: bool) {
        let trees: Vec<TokenTree> = stream.into_iter().collect();
        let mut rest = trees.as_slice();
        match rest {
            [Ident(word), Punct(_), ..] if in_attribute && word == "doc" => return,
            // `pub(in path)` uses nothing of that path.
            [Ident(word), ..] if word == "in" => return,
            _ => {}
        }
        while let [tree, after @ ..] = rest {
            let before = &trees[..trees.len() - rest.len()];
            rest = after;
            match tree {
                Group(group) => self.walk(group.stream(), &[], in_attribute || opens_attribute(before)),
                Literal(literal) => self.literals.push((literal.span().start().line, literal.to_string())),
                Punct(_) if prefix.is_empty() || !is(tree, '*') => {}
                Punct(_) | Ident(_) => {
                    let line = tree.span().start().line;
                    let mut path = vec![tree.to_string()];
                    if !prefix.is_empty() && before.last().is_none_or(|last| is(last, ',')) {
                        path = [prefix, &path].concat();
                    }
                    while let Some([segment, after @ ..]) = after_separator(rest)
                        && (matches!(segment, Ident(_)) || is(segment, '*'))
                    {
                        path.push(segment.to_string());
                        rest = after;
                    }
                    if let Some([Group(braces), after @ ..]) = after_separator(rest) {
                        self.walk(braces.stream(), &path, in_attribute);
                        rest = after;
                        continue;
                    }
                    if path[0] == "fn" {
                        self.functions.extend(function(line, rest));
                    }
                    let role = if in_attribute { Role::InAttribute } else { role(before, rest) };
                    self.mentions.push(Mention { line, path, role });
                }
            }
        }
    }
}

fn is(tree: &TokenTree, mark: char) -> bool {
    matches!(tree, Punct(punct) if punct.as_char() == mark)
}

fn opens_attribute(before: &[TokenTree]) -> bool {
    matches!(before, [.., last] if is(last, '#')) || matches!(before, [.., a, b] if is(a, '#') && is(b, '!'))
}

/// Strips a leading `::`.
fn after_separator(trees: &[TokenTree]) -> Option<&[TokenTree]> {
    let [Punct(first), second, after @ ..] = trees else { return None };
    (first.as_char() == ':' && first.spacing() == Spacing::Joint && is(second, ':')).then_some(after)
}

fn role(before: &[TokenTree], after: &[TokenTree]) -> Role {
    match after {
        [bang, Group(_), ..] if is(bang, '!') => Role::Macro,
        [Group(arguments), ..] if arguments.delimiter() == Delimiter::Parenthesis => {
            if !matches!(before, [.., dot] if is(dot, '.')) {
                return Role::Call;
            }
            let second = arguments.stream().into_iter().nth(1);
            Role::Method { lends: matches!(second, Some(Ident(word)) if word == "mut") }
        }
        _ => Role::Other,
    }
}

/// The function whose `fn` is on `line`, given the trees after that keyword.
fn function(line: usize, after: &[TokenTree]) -> Option<(usize, String, usize)> {
    // In the type `fn(u64)` no name follows.
    let [Ident(name), ..] = after else { return None };
    after.iter().take_while(|tree| !is(tree, ';')).find_map(|tree| match tree {
        Group(body) if body.delimiter() == Delimiter::Brace => {
            Some((line, name.to_string(), body.span().end().line - line + 1))
        }
        _ => None,
    })
}

#[test]
fn mentions_expand_braces_and_omit_comments_and_literals() {
    let text =
        "/// x\nuse a::{b as c, d::{self, *}}; /* x /* x */ x */\npub(in x::x) e!(\"x\", $crate::f::<G>)";
    let tokens = Tokens::new(text.parse().unwrap());
    let paths: Vec<String> = tokens.mentions.iter().map(|mention| mention.path.join("::")).collect();
    assert_eq!(paths, ["use", "a::b", "as", "c", "a::d::self", "a::d::*", "pub", "e", "crate::f", "G"]);
    assert_eq!(tokens.literals, [(3, "\"x\"".to_owned())]);
}
