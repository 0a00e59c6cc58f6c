"""Prints the types of rustdoc's JSON as Rust, with the paths that a consumer would write."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

Json = Any

# The names that tests/api/main.rs gives the library crates.
CRATES = {
    "openconsensus": "raft",
    "openconsensus_store_common": "common",
    "openconsensus_store_state": "state",
    "openconsensus_wal": "wal",
    "openconsensus_memstore": "memstore",
    "openconsensus_redb": "redb_store",
    "openconsensus_fjall": "fjall_store",
    "openconsensus_snapshot_store": "snapshot_store",
    "openconsensus_migrate": "migrate",
    "openconsensus_network_grpc": "grpc",
    "openconsensus_service": "service",
    "openconsensus_tests": "harness",
}

# The prelude, and the imports of tests/api/main.rs.
IN_SCOPE = """Arc AsMut AsRef BTreeMap BTreeSet Box Clone Copy Debug Default Display DoubleEndedIterator Drop
Duration Eq ExactSizeIterator Extend Fn FnMut FnOnce From FromIterator Future Hash Into IntoIterator Iterator
Option Ord PartialEq PartialOrd Send Sized String Sync ToString TryFrom TryInto Unpin Vec"""

# rustdoc names the module that defines an item of another crate. These prefixes map it to a public one.
EXPORTED_IN = {
    "core::result": "",
    "std::sync::atomic": "std::sync::atomic::",
    "core::sync::atomic": "std::sync::atomic::",
    "std::sync::mpsc": "std::sync::mpsc::",
    "serde_core::ser": "serde::ser::",
    "serde_core::de": "serde::de::",
    "futures_core::future": "futures::future::",
    "futures_core::stream": "futures::stream::",
    "prost::encoding": "prost::encoding::",
    "tokio::io": "tokio::io::",
    "tokio::net": "tokio::net::",
    "tokio::runtime::task": "tokio::task::",
    "tokio::runtime": "tokio::runtime::",
    "tonic::body": "tonic::body::",
    "tonic::client": "tonic::client::",
    "tonic::codec": "tonic::codec::",
    "tonic::codegen": "tonic::codegen::",
    "tonic::metadata": "tonic::metadata::",
    "tonic::server": "tonic::server::",
    "tonic::service::interceptor::InterceptedService": "tonic::codegen::",
    "tonic::service": "tonic::service::",
    "tonic::transport": "tonic::transport::",
    "tokio::sync::mpsc": "tokio::sync::mpsc::",
    "tokio::sync::watch": "tokio::sync::watch::",
    "tokio::sync": "tokio::sync::",
    "tokio::time": "tokio::time::",
    "tokio_stream::wrappers": "tokio_stream::wrappers::",
    "tracing_subscriber::filter": "tracing_subscriber::filter::",
    "clap_builder": "clap::",
    "tower_service": "tonic::codegen::",
    "http_body": "tonic::codegen::",
    "http": "tonic::codegen::http::",
    "lsm_tree::slice": "fjall_store::",
}


class Private(Exception):
    """A consumer cannot name this item."""


def tagged(value: Json) -> tuple[str, Json]:
    """The variant of an enum, and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


def is_hidden(item: Json) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


def exports(crate: Json, module: Json, path: str) -> Iterator[tuple[str, Json]]:
    """Each public path below a module, and the id of its item."""
    for item in (crate["index"][str(id)] for id in module["inner"]["module"]["items"]):
        if is_hidden(item):
            continue
        kind, inner = tagged(item["inner"])
        name, id = (inner["name"], inner["id"]) if kind == "use" else (item["name"], item["id"])
        target = crate["index"].get(str(id))
        is_glob = kind == "use" and inner["is_glob"]
        if not is_glob:
            yield f"{path}::{name}", id
        if target and "module" in target["inner"]:
            yield from exports(crate, target, path if is_glob else f"{path}::{name}")


@dataclass(frozen=True)
class Syntax:
    crate: Json
    # The public path of each library item, by the path of its definition.
    public: dict[str, str]
    # The bounds that a struct declares, by its public path with parameters.
    declared_bounds: dict[str, list[str]]
    # What stands for `Self`, for an elided lifetime, and after the bounds of an `impl Trait`.
    this: str = "Self"
    elided: str = ""
    extra_bounds: str = ""

    def item(self, id: Json) -> Json:
        return self.crate["index"][str(id)]

    def name(self, id: Json) -> str:
        if str(id) not in self.crate["paths"]:
            raise Private(id)
        path: list[str] = self.crate["paths"][str(id)]["path"]
        text = "::".join(path)
        if path[0] in CRATES:
            if text not in self.public:
                raise Private(text)
            return self.public[text]
        for prefix, module in EXPORTED_IN.items():
            if f"{text}::".startswith(f"{prefix}::"):
                return module + path[-1]
        if path[0] in ("std", "core", "alloc"):
            return path[-1] if path[-1] in IN_SCOPE.split() else f"std::{path[1]}::{path[-1]}"
        return f"{path[0]}::{path[-1]}"

    def path(self, path: Json, more: Iterable[str] = ()) -> str:
        name = self.name(path["id"])
        kind, args = tagged(path["args"] or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return name + self.callable(args["inputs"], args["output"])
        return name + angled(
            [*map(self.argument, args["args"]), *map(self.constraint, args["constraints"]), *more]
        )

    def callable(self, inputs: list[Json], output: Json) -> str:
        # It has elided lifetimes of its own.
        inner = replace(self, elided="", extra_bounds="")
        return f"({', '.join(map(inner.type, inputs))}){inner.returns(output)}"

    def returns(self, output: Json) -> str:
        return f" -> {self.type(output)}" if output else ""

    def argument(self, argument: Json) -> str:
        kind, value = tagged(argument)
        if kind == "lifetime":
            return self.lifetime(value)
        return self.type(value) if kind == "type" else value["expr"]

    def constraint(self, constraint: Json) -> str:
        kind, value = tagged(constraint["binding"])
        text = f" = {self.type(value['type'])}" if kind == "equality" else f": {self.bounds(value)}"
        return f"{constraint['name']}{text}"

    def lifetime(self, name: str) -> str:
        return self.elided if self.elided and name == "'_" else name

    def binder(self, parameters: list[Json]) -> str:
        return f"for{angled(p['name'] for p in parameters)} " if parameters else ""

    def bound(self, bound: Json) -> str:
        kind, value = tagged(bound)
        if kind == "outlives":
            return self.lifetime(value)
        if kind == "use":
            return f"use<{', '.join(self.lifetime(tagged(captured)[1]) for captured in value)}>"
        maybe = "?" if value["modifier"] == "maybe" else ""
        return self.binder(value["generic_params"]) + maybe + self.path(value["trait"])

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(map(self.bound, bounds))

    def type(self, type: Json) -> str:
        kind, value = tagged(type)
        match kind:
            case "resolved_path":
                return self.path(value)
            case "generic":
                return self.this if value == "Self" else str(value)
            case "primitive":
                return "!" if value == "never" else str(value)
            case "tuple":
                return f"({', '.join(map(self.type, value))}{',' if len(value) == 1 else ''})"
            case "slice":
                return f"[{self.type(value)}]"
            case "array":
                return f"[{self.type(value['type'])}; {value['len']}]"
            case "impl_trait":
                return f"impl {self.bounds(value)}{self.extra_bounds}"
            case "dyn_trait":
                traits = [self.binder(t["generic_params"]) + self.path(t["trait"]) for t in value["traits"]]
                return "dyn " + " + ".join(
                    traits + [self.lifetime(value["lifetime"])] * bool(value["lifetime"])
                )
            case "function_pointer":
                inputs = [input for _, input in value["sig"]["inputs"]]
                return (
                    f"{self.binder(value['generic_params'])}fn{self.callable(inputs, value['sig']['output'])}"
                )
            case "borrowed_ref":
                lifetime, target = value["lifetime"] or self.elided, self.type(value["type"])
                is_sum = target.startswith(("impl ", "dyn ")) and " + " in target
                prefix = (f"{self.lifetime(lifetime)} " if lifetime else "") + "mut " * value["is_mutable"]
                return f"&{prefix}({target})" if is_sum else f"&{prefix}{target}"
            case "qualified_path":
                return f"{self.qualifier(value)}::{value['name']}"
        raise NotImplementedError(kind)

    def qualifier(self, path: Json) -> str:
        owner = self.type(path["self_type"])
        if owner.isalnum() and "generic" in path["self_type"]:
            return owner
        return f"<{owner} as {self.path(path['trait'])}>"

    def parameters(self, generics: Json) -> list[str]:
        """Declarations with their bounds, without those that stand for an `impl Trait` argument."""
        found = []
        for parameter in generics["params"]:
            name, (kind, value) = parameter["name"], tagged(parameter["kind"])
            if kind == "const":
                found.append(f"const {name}: {self.type(value['type'])}")
            elif not value.get("is_synthetic"):
                bounds = " + ".join(value["outlives"]) if kind == "lifetime" else self.bounds(value["bounds"])
                found.append(f"{name}: {bounds}" if bounds else name)
        return found

    def predicates(self, generics: Json) -> list[str]:
        found = []
        for kind, value in map(tagged, generics["where_predicates"]):
            if kind == "lifetime_predicate":
                found.append(f"{value['lifetime']}: {' + '.join(value['outlives'])}")
            elif kind == "bound_predicate":
                subject = self.binder(value["generic_params"]) + self.type(value["type"])
                found.append(f"{subject}: {self.bounds(value['bounds'])}")
        return sorted(found)
