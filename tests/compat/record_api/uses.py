"""Turns each public item into code that compiles only while the item keeps its declaration."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from string import ascii_lowercase

from syntax import Json, Private, Syntax, angled, is_hidden, tagged

# One use of an item, in forms from the strictest to the weakest. The first that compiles is recorded.
Use = list[str]

UNCHECKED_TRAITS = "Drop Freeze RefUnwindSafe StructuralPartialEq TrivialClone UnsafeUnpin UnwindSafe"


@dataclass(frozen=True)
class Scope:
    """Generic parameters and `where` predicates."""

    parameters: tuple[str, ...] = ()
    predicates: tuple[str, ...] = ()

    def add(self, parameters: Sequence[str] = (), predicates: Sequence[str] = ()) -> "Scope":
        return Scope((*self.parameters, *parameters), (*self.predicates, *predicates))

    def generics(self, syntax: Syntax, generics: Json) -> "Scope":
        return self.add(syntax.parameters(generics), syntax.predicates(generics))

    def declare(self) -> str:
        return angled(sorted(self.parameters, key=lambda parameter: not parameter.startswith("'")))

    def where(self) -> str:
        return f" where {', '.join(self.predicates)}" if self.predicates else ""

    def function(self, inputs: str, output: str, body: str, prefix: str = "") -> str:
        output = f" -> {output}" if output else ""
        body = f"{{ {body} }}" if body else "{}"
        return f"{prefix}fn f{self.declare()}({inputs}){output}{self.where()} {body}"


def names(generics: Json, kinds: Sequence[str] = ("lifetime", "type", "const")) -> list[str]:
    parameters = ((p["name"], *tagged(p["kind"])) for p in generics["params"])
    return [name for name, kind, value in parameters if kind in kinds and not value.get("is_synthetic")]


def call(syntax: Syntax, scope: Scope, path: str, function: Json) -> Use:
    """Calls a function with the declared types. Its future or opaque result should stay `Send`."""
    inputs, output = function["sig"]["inputs"], function["sig"]["output"]
    scope = scope.generics(syntax, function["generics"])
    own = names(function["generics"], ("type", "const"))
    callee = f"{path}{'::' * bool(own)}{angled(own)}({', '.join(ascii_lowercase[: len(inputs)])})"
    receiver = inputs[0][1].get("borrowed_ref") if inputs and inputs[0][0] == "self" else None
    borrowed = replace(syntax, elided=receiver["lifetime"] or "'s") if receiver else syntax
    result = borrowed.type(output) if output else ""
    is_borrowed = (
        receiver and not receiver["lifetime"] and (result != syntax.type(output) if output else False)
    )
    scope = scope.add(["'s"]) if is_borrowed else scope

    def arguments(extra_bounds: str = "") -> str:
        first, rest = borrowed if is_borrowed else syntax, replace(syntax, extra_bounds=extra_bounds)
        types = [(first if name == "self" else rest).type(type) for name, type in inputs]
        return ", ".join(f"{name}: {type}" for name, type in zip(ascii_lowercase, types, strict=False))

    if function["header"]["is_async"]:
        sendable = scope.add(
            predicates=[f"{name}: Send + Sync" for name in names(function["generics"], ["type"])]
        )
        return [
            scope.function(arguments(" + Send + Sync"), result, f"send({callee}).await", "async "),
            sendable.function(arguments(" + Send + Sync"), result, f"send({callee}).await", "async "),
            scope.function(arguments(), result, f"{callee}.await", "async "),
        ]
    plain = scope.function(arguments(), result, callee)
    if function["header"]["is_const"]:
        return [f"const {plain}", plain]
    if result.startswith("impl ") and "Send" not in result:
        return [scope.function(arguments(" + Send + Sync"), result, f"send({callee})"), plain]
    return [plain]


def fields(syntax: Syntax, kind: Json) -> tuple[list[tuple[str, str]], bool]:
    """The public fields of a struct or variant, and whether it has no others."""
    shape, value = tagged(kind)
    ids = [] if value is None else value if shape == "tuple" else value["fields"]
    items = [syntax.item(id) for id in ids if id is not None]
    is_whole = None not in ids and not (isinstance(value, dict) and value["has_stripped_fields"])
    return [(item["name"], field_type(syntax, item)) for item in items], is_whole


def field_type(syntax: Syntax, field: Json) -> str:
    try:
        return syntax.type(field["inner"]["struct_field"])
    except Private:
        return "_"


def literal(syntax: Syntax, path: str, item: Json) -> str | None:
    """An expression that constructs a struct or variant, if a consumer may write one."""
    kind = tagged(item["inner"])[1]["kind"]
    found, is_whole = fields(syntax, kind)
    if not is_whole or "non_exhaustive" in item["attrs"]:
        return None
    if isinstance(kind, str):
        return path
    if "tuple" in kind:
        return f"{path}({', '.join(f'any::<{type}>()' for _, type in found)})"
    return f"{path} {{ {', '.join(f'{name}: any::<{type}>()' for name, type in found)} }}"


def patterns(syntax: Syntax, scope: Scope, path: str, item: Json) -> Iterator[Use]:
    for name, type in fields(syntax, tagged(item["inner"])[1]["kind"])[0]:
        body = f"if let {path} {{ {name}: b, .. }} = &a {{ let _: &{type} = b; }}"
        yield [scope.function(f"a: {syntax.this}", "", body)]


def struct(syntax: Syntax, scope: Scope, path: str, item: Json) -> Iterator[Use]:
    if value := literal(syntax, path, item):
        yield [scope.function("", syntax.this, value)]
    else:
        yield from patterns(syntax, scope, path, item)


def enum(syntax: Syntax, scope: Scope, path: str, item: Json) -> Iterator[Use]:
    variants = [syntax.item(id) for id in item["inner"]["enum"]["variants"]]
    values = []
    for variant in variants:
        name = f"{path}::{variant['name']}"
        if value := literal(syntax, name, variant):
            values.append(value)
        else:
            yield [scope.function(f"a: {syntax.this}", "bool", f"matches!(a, {name} {{ .. }})")]
            yield from patterns(syntax, scope, name, variant)
    yield [scope.function("", "", f"let _: &[{syntax.this}] = &[{', '.join(values)}];")]
    if "non_exhaustive" not in item["attrs"] and not item["inner"]["enum"]["has_stripped_variants"]:
        arms = " | ".join(f"This::{variant['name']} {{ .. }}" for variant in variants)
        yield [scope.function(f"a: {syntax.this}", "", f"use {path} as This; match a {{ {arms} => {{}} }}")]


def defaults(syntax: Syntax, scope: Scope, path: str, generics: Json) -> Iterator[Use]:
    """Omits the type parameters that have defaults."""
    declared = {p["name"]: p["kind"].get("type", {}).get("default") for p in generics["params"]}
    given = {name: syntax.type(default) for name, default in declared.items() if default}
    if given:
        required = [name for name in declared if name not in given]
        bounds = [*(parameter for parameter in scope.parameters if ":" in parameter), *scope.predicates]
        bounds = [re.sub(r"\w+", lambda word: given.get(word[0], word[0]), bound) for bound in bounds]
        long = path + angled(given.get(name, name) for name in declared)
        yield [Scope().add(required, bounds).function(f"a: {path}{angled(required)}", long, "a")]


def aliased_bounds(syntax: Syntax, type: Json) -> Iterator[str]:
    """The bounds that an alias omits, if it gives its parameters the names that its target does."""
    kind, value = tagged(type)
    if kind == "tuple":
        for part in value:
            yield from aliased_bounds(syntax, part)
    elif kind == "resolved_path":
        yield from syntax.declared_bounds.get(syntax.type(type), [])


def member(syntax: Syntax, item: Json) -> str:
    """Implements an item of a trait."""
    name, (kind, inner) = item["name"], tagged(item["inner"])
    if kind == "assoc_type":
        return f"type {name} = {name};"
    if kind == "assoc_const":
        return f"const {name}: {syntax.type(inner['type'])} = any();"
    scope, output = Scope().generics(syntax, inner["generics"]), syntax.returns(inner["sig"]["output"])
    inputs = (
        f"{'self' if name == 'self' else '_'}: {syntax.type(type)}" for name, type in inner["sig"]["inputs"]
    )
    body = "std::future::pending()" if output.startswith(" -> impl Future") else "any()"
    body = "std::iter::empty()" if output.startswith(" -> impl Iterator") else body
    prefix = "async " * inner["header"]["is_async"]
    return f"{prefix}fn {name}{scope.declare()}({', '.join(inputs)}){output}{scope.where()} {{ {body} }}"


def is_required(item: Json) -> bool:
    kind, inner = tagged(item["inner"])
    return not inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]


def public_bounds(syntax: Syntax, bounds: list[Json]) -> Iterator[str]:
    for bound in bounds:
        with suppress(Private):
            yield syntax.bound(bound)


def trait(syntax: Syntax, path: str, inner: Json) -> Iterator[Use]:
    bound, items = path + angled(names(inner["generics"])), [syntax.item(id) for id in inner["items"]]
    types = {item["name"]: item["inner"]["assoc_type"] for item in items if "assoc_type" in item["inner"]}
    scope = Scope().generics(syntax, inner["generics"])
    # The associated types are parameters, with only their declared bounds.
    own = [f"{name}: {syntax.bounds(type['bounds'])}".rstrip(": ") for name, type in types.items()]
    own = [parameter.replace("Self::", "") for parameter in own]
    supertraits = list(public_bounds(syntax, inner["bounds"]))
    own_scope = scope.add([*own, "Z"], [f"Self: {' + '.join(supertraits)}"] if supertraits else [])
    parameters = ", ".join([*types, "Z"])
    head = f"impl{own_scope.declare()} {bound} for Own<{parameters}>{own_scope.where()}"
    # A consumer cannot implement a trait that is sealed or has a blanket implementation.
    is_sealed = len(supertraits) < len(inner["bounds"])
    has_blanket = any("generic" in syntax.item(id)["inner"]["impl"]["for"] for id in inner["implementations"])
    if not is_sealed and not has_blanket:
        for chosen in (filter(is_required, items), items):
            body = " ".join(member(syntax, item) for item in chosen)
            yield [f"struct Own<{parameters}>({parameters}); {head} {{ {body} }}"]
    if inner["is_dyn_compatible"] and not types:
        yield [scope.function(f"_: &dyn {bound}", "", "")]

    syntax = replace(syntax, this="Z")
    scope = Scope().generics(syntax, inner["generics"]).add([f"Z: {bound}"])
    if supertraits:
        yield [scope.function("a: Z", f"impl {' + '.join(public_bounds(syntax, inner['bounds']))}", "a")]
    for name, type in types.items():
        yield [scope.function(f"a: Z::{name}", f"impl {syntax.bounds(type['bounds']) or 'Sized'}", "a")]
    yield from members(syntax, scope, f"<Z as {bound}>", items)


def members(syntax: Syntax, scope: Scope, owner: str, items: list[Json]) -> Iterator[Use]:
    for item in (item for item in items if not is_hidden(item)):
        path, (kind, inner) = f"{owner}::{item['name']}", tagged(item["inner"])
        if kind == "function":
            try:
                yield call(syntax, scope, path, inner)
            except Private as private:
                print(f"not recorded: {path}\n    it names the private item {private}")
        elif kind == "assoc_const":
            yield [scope.function("", "", f"let _: {syntax.type(inner['type'])} = {path};")]


def declaration(syntax: Syntax, path: str, item: Json) -> Iterator[Use]:
    kind, inner = tagged(item["inner"])
    if kind == "function":
        yield call(syntax, Scope(), path, inner)
    elif kind == "constant":
        yield [f"const _: {syntax.type(inner['type'])} = {path};"]
    elif kind == "trait":
        yield from trait(syntax, path, inner)
    elif kind in ("struct", "enum", "type_alias"):
        syntax = replace(syntax, this=path + angled(names(inner["generics"])))
        scope = Scope().generics(syntax, inner["generics"])
        if kind == "type_alias":
            scope = scope.add(predicates=list(aliased_bounds(syntax, inner["type"])))
            yield [scope.function(f"a: {syntax.this}", syntax.type(inner["type"]), "a")]
        else:
            yield from (struct if kind == "struct" else enum)(syntax, scope, path, item)
        yield from defaults(syntax, scope, path, inner["generics"])


def bounds_by_type(syntax: Syntax) -> Iterator[tuple[str, list[str]]]:
    """Each public struct with its parameters, and the bounds that it declares."""
    for item in syntax.crate["index"].values():
        if generics := item["inner"].get("struct", {}).get("generics"):
            with suppress(Private):
                bounds = [parameter for parameter in syntax.parameters(generics) if ":" in parameter]
                yield syntax.name(item["id"]) + angled(names(generics)), bounds + syntax.predicates(generics)


def implementations(syntax: Syntax) -> Iterator[Use]:
    """Calls inherent methods, and relies on trait implementations, including those of auto traits."""
    traits: dict[tuple[str, Scope], set[str]] = {}
    for item in syntax.crate["index"].values():
        kind, inner = tagged(item["inner"])
        if kind != "impl" or item["crate_id"] != 0 or inner["blanket_impl"] or inner["is_negative"]:
            continue
        items = [syntax.item(id) for id in inner["items"]]
        if inner["trait"] and inner["trait"]["path"].split("::")[-1] in UNCHECKED_TRAITS.split():
            continue
        try:
            own = replace(syntax, this=syntax.type(inner["for"]))
            scope = Scope().generics(own, inner["generics"])
            if inner["is_synthetic"]:
                # rustdoc omits the bounds that the type declares.
                definition = tagged(syntax.item(inner["for"]["resolved_path"]["id"])["inner"])[1]
                conditions = [bound for bound in scope.predicates if not bound.endswith(" Sized")]
                scope = Scope().generics(own, definition["generics"]).add(predicates=conditions)
            if not inner["trait"]:
                yield from members(own, scope, f"<{own.this}>", items)
                continue
            types = [
                (i["name"], i["inner"]["assoc_type"]["type"]) for i in items if "assoc_type" in i["inner"]
            ]
            bound = own.path(inner["trait"], [f"{name} = {own.type(type)}" for name, type in types])
        except Private:
            continue
        # Whether a generic type is `Unpin` depends on its private fields.
        if bound != "Unpin" or not inner["generics"]["params"]:
            traits.setdefault((own.this, scope), set()).add(bound)
    for (this, scope), bounds in traits.items():
        use = scope.function(f"a: {this}", f"impl {' + '.join(sorted(bounds))}", "a")
        yield [use, use.replace("?Sized", "Sized")]
