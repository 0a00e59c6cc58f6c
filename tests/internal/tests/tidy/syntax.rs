//! What the rules need from a Rust file's syntax tree, which itself cannot be shared between threads.

use std::ops::RangeInclusive;

use proc_macro2::{Ident, Span, TokenTree};
use syn::parse::discouraged::Speculative;
use syn::parse::{ParseStream, Parser};
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Expr, Meta, Token, Type, UseTree, Visibility};

/// Each pair begins with a line.
#[derive(Default)]
pub(crate) struct Syntax {
    /// The lines that are compiled for tests only.
    pub(crate) tests: Vec<RangeInclusive<usize>>,
    /// In the order of their declarations.
    pub(crate) modules: Vec<Module>,
    pub(crate) imports: Vec<Import>,
    pub(crate) impls: Vec<Impl>,
    /// The declared variants of enums.
    pub(crate) variants: Vec<(usize, String)>,
    /// The names in each type that follows `&mut`.
    pub(crate) mutable: Vec<(usize, Vec<String>)>,
    /// The names in the operands of each `<`, `max` or other test of order.
    pub(crate) orderings: Vec<(usize, Vec<String>)>,
    /// Each path that is an expression, or begins a struct literal. Patterns have none.
    pub(crate) values: Vec<(usize, Vec<String>)>,
    pub(crate) mutators: Vec<Mutator>,
}

/// A way to change a value of the type `owner`: a named field, or a method that takes `&mut self`.
pub(crate) struct Mutator {
    pub(crate) line: usize,
    pub(crate) owner: String,
    pub(crate) name: String,
    pub(crate) is_field: bool,
    /// The module in which it is visible, as written: `self` if it is private, and `crate` for `pub`.
    pub(crate) scope: Vec<String>,
}

pub(crate) struct Module {
    pub(crate) lines: RangeInclusive<usize>,
    pub(crate) name: String,
    /// The value of `#[path]`.
    pub(crate) path: Option<String>,
}

/// `use path as name;`
pub(crate) struct Import {
    pub(crate) line: usize,
    pub(crate) path: Vec<String>,
    pub(crate) name: String,
}

/// The names in each part of the header of an `impl`.
pub(crate) struct Impl {
    pub(crate) line: usize,
    pub(crate) generics: Vec<String>,
    pub(crate) of_trait: Vec<String>,
    pub(crate) denied_lints: Vec<String>,
}

const ORDERINGS: &[&str] = &[
    "cmp",
    "partial_cmp",
    "lt",
    "le",
    "gt",
    "ge",
    "max",
    "min",
    "clamp",
    "fetch_max",
    "fetch_min",
    "max_by_key",
    "min_by_key",
    "sort_by_key",
    "sort_unstable_by_key",
];

impl Syntax {
    pub(crate) fn new(file: &syn::File) -> Self {
        let mut syntax = Self::default();
        syntax.note_test(&file.attrs, file);
        syntax.visit_file(file);
        syntax
    }

    fn note_test(&mut self, attributes: &[Attribute], node: &dyn Spanned) {
        if attributes.iter().any(|attribute| requires_test(&attribute.meta)) {
            let span = node.span();
            self.tests.push(line(span)..=span.end().line);
        }
    }

    fn note_mutator(&mut self, owner: &Ident, name: &Ident, visibility: &Visibility, is_field: bool) {
        let scope = match visibility {
            Visibility::Public(_) => vec!["crate".to_owned()],
            Visibility::Restricted(restricted) => segments(&restricted.path),
            Visibility::Inherited => vec!["self".to_owned()],
        };
        self.mutators.push(Mutator {
            line: line(name.span()),
            owner: owner.to_string(),
            name: name.to_string(),
            is_field,
            scope,
        });
    }

    fn note_imports(&mut self, mut path: Vec<String>, tree: &UseTree) {
        let (last, rename) = match tree {
            UseTree::Path(tree) => {
                path.push(tree.ident.to_string());
                return self.note_imports(path, &tree.tree);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.note_imports(path.clone(), tree));
            }
            UseTree::Glob(_) => return,
            UseTree::Name(tree) => (&tree.ident, None),
            UseTree::Rename(tree) => (&tree.ident, Some(tree.rename.to_string())),
        };
        if last != "self" || path.is_empty() {
            path.push(last.to_string());
        }
        let name = rename.unwrap_or_else(|| path[path.len() - 1].clone());
        self.imports.push(Import { line: line(last.span()), path, name });
    }

    /// A macro has a grammar of its own, so this visits whatever parses, and skips the tokens in between.
    fn visit_fragments(&mut self, input: ParseStream<'_>) -> syn::Result<()> {
        while !input.is_empty() {
            let as_expression = input.fork();
            let as_item = input.fork();
            if input.peek(Token![,]) {
                input.parse::<TokenTree>()?;
            } else if let Ok(expression) = as_expression.parse() {
                self.visit_expr(&expression);
                input.advance_to(&as_expression);
            } else if let Ok(item) = as_item.parse() {
                self.visit_item(&item);
                input.advance_to(&as_item);
            } else if let TokenTree::Group(group) = input.parse()? {
                _ = (|input: ParseStream<'_>| self.visit_fragments(input)).parse2(group.stream());
            }
        }
        Ok(())
    }
}

/// Implements the visits that only look for `#[cfg(test)]`.
macro_rules! note_tests {
    ($($visit:ident: $node:ident),*) => {$(
        fn $visit(&mut self, node: &syn::$node) {
            self.note_test(&node.attrs, node);
            visit::$visit(self, node);
        }
    )*};
}

impl Visit<'_> for Syntax {
    note_tests! {
        visit_item_fn: ItemFn, visit_item_enum: ItemEnum,
        visit_item_const: ItemConst, visit_item_static: ItemStatic, visit_item_type: ItemType,
        visit_item_trait: ItemTrait, visit_item_macro: ItemMacro, visit_impl_item_fn: ImplItemFn,
        visit_field: Field, visit_field_value: FieldValue, visit_local: Local
    }

    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        let first = line(module.ident.span());
        let last = module.content.as_ref().map_or(first, |(braces, _)| line(braces.span.close()));
        let path = module.attrs.iter().find(|attribute| attribute.path().is_ident("path")).and_then(value);
        self.modules.push(Module { lines: first..=last, name: module.ident.to_string(), path });
        // `note_test` would print the whole module to find its end.
        if let Some(attribute) = module.attrs.iter().find(|attribute| requires_test(&attribute.meta)) {
            self.tests.push(line(attribute.span())..=last);
        }
        visit::visit_item_mod(self, module);
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.note_test(&item.attrs, item);
        self.note_imports(Vec::new(), &item.tree);
    }

    fn visit_item_struct(&mut self, item: &syn::ItemStruct) {
        self.note_test(&item.attrs, item);
        for field in &item.fields {
            field.ident.iter().for_each(|name| self.note_mutator(&item.ident, name, &field.vis, true));
        }
        visit::visit_item_struct(self, item);
    }

    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        self.note_test(&item.attrs, item);
        let denials = item.attrs.iter().filter(|attribute| attribute.path().is_ident("deny"));
        let lints = denials.flat_map(|attribute| arguments(&attribute.meta));
        self.impls.push(Impl {
            line: line(item.impl_token.span),
            generics: names(|names| names.visit_generics(&item.generics)),
            of_trait: names(|names| item.trait_.iter().for_each(|(path, _)| names.visit_path(path))),
            denied_lints: names(|names| lints.for_each(|lint| names.visit_meta(&lint))),
        });
        for member in &item.items {
            if let (Type::Path(owner), syn::ImplItem::Fn(method)) = (&*item.self_ty, member)
                && let Some(owner) = owner.path.segments.last()
                && let Some(receiver) = method.sig.receiver()
                && let syn::ReceiverKind::Reference(_, _, Some(_)) = receiver.kind
            {
                self.note_mutator(&owner.ident, &method.sig.ident, &method.vis, false);
            }
        }
        visit::visit_item_impl(self, item);
    }

    fn visit_variant(&mut self, variant: &syn::Variant) {
        self.variants.push((line(variant.ident.span()), variant.ident.to_string()));
        visit::visit_variant(self, variant);
    }

    fn visit_type(&mut self, node: &Type) {
        if let Type::Reference(syn::TypeReference { mutability: Some(keyword), elem, .. }) = node {
            self.mutable.push((line(keyword.span), names(|names| names.visit_type(elem))));
        }
        visit::visit_type(self, node);
    }

    fn visit_expr(&mut self, node: &Expr) {
        if let Some(span) = ordering(node) {
            self.orderings.push((line(span), names(|names| names.visit_expr(node))));
        }
        if let Expr::Path(syn::ExprPath { path, .. }) | Expr::Struct(syn::ExprStruct { path, .. }) = node
            && let Some(first) = path.segments.first()
        {
            self.values.push((line(first.ident.span()), segments(path)));
        }
        visit::visit_expr(self, node);
    }

    fn visit_macro(&mut self, node: &syn::Macro) {
        let values = self.values.len();
        _ = node.parse_body_with(|input: ParseStream<'_>| self.visit_fragments(input));
        // Its pattern parses as an expression.
        if node.path.is_ident("matches") {
            self.values.truncate(values);
        }
    }
}

fn line(span: Span) -> usize {
    span.start().line
}

fn segments(path: &syn::Path) -> Vec<String> {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

/// The operator or function with which `expression` tests an order.
fn ordering(expression: &Expr) -> Option<Span> {
    let function = match expression {
        Expr::Binary(syn::ExprBinary { op, .. }) => {
            return matches!(op, BinOp::Lt(_) | BinOp::Le(_) | BinOp::Gt(_) | BinOp::Ge(_))
                .then(|| op.span());
        }
        Expr::MethodCall(call) => &call.method,
        Expr::Call(call) if let Expr::Path(function) = &*call.func => &function.path.segments.last()?.ident,
        _ => return None,
    };
    ORDERINGS.contains(&function.to_string().as_str()).then(|| function.span())
}

fn requires_test(meta: &Meta) -> bool {
    (meta.path().is_ident("cfg") || meta.path().is_ident("all"))
        && arguments(meta).iter().any(|inner| inner.path().is_ident("test") || requires_test(inner))
}

fn arguments(meta: &Meta) -> Punctuated<Meta, Token![,]> {
    meta.require_list()
        .and_then(|list| list.parse_args_with(Punctuated::parse_terminated))
        .unwrap_or_default()
}

fn value(attribute: &Attribute) -> Option<String> {
    match &attribute.meta.require_name_value().ok()?.value {
        Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. }) => Some(text.value()),
        _ => None,
    }
}

/// The identifiers of the nodes that `visit` visits.
fn names(visit: impl FnOnce(&mut Names)) -> Vec<String> {
    let mut names = Names(Vec::new());
    visit(&mut names);
    names.0
}

struct Names(Vec<String>);

impl Visit<'_> for Names {
    fn visit_ident(&mut self, name: &Ident) {
        self.0.push(name.to_string());
    }
}
