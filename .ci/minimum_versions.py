"""Writes an application that uses the published crates, with each direct dependency at its minimum.

Usage: minimum_versions.py DIRECTORY. Stable Cargo cannot select minimums, so the application pins them.
Cargo selects the indirect dependencies. Fails unless each published crate then gets the versions it names.
The package `transport` shares its lock file, and has the integration tests of the gRPC crate.
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

Package = dict[str, Any]

WORKSPACES = ["Cargo.toml", "stores/rocksdb/Cargo.toml"]
# gRPC rejects the first, and the others would compile RocksDB's compression libraries.
OMITTED_FEATURES = {"single-threaded", "default", "compression"}
# The crates that hold a dependency's code, share its version, and could otherwise be newer.
PARTS = {
    "futures": [
        f"futures-{part}" for part in ["channel", "core", "executor", "io", "macro", "sink", "task", "util"]
    ],
    "prost": ["prost-derive", "prost-types"],
}


def metadata(manifest: str | Path, *options: str) -> dict[str, Any]:
    command = ["cargo", "metadata", "--format-version=1", f"--manifest-path={manifest}", *options]
    result: dict[str, Any] = json.loads(subprocess.check_output(command))
    return result


def minimums(crate: Package) -> dict[str, str]:
    found = {}
    for dependency in crate["dependencies"]:
        if dependency["source"] and dependency["kind"] != "dev":
            name, requirement = dependency["name"], dependency["req"]
            version = re.match(r"(?:\^|=|>=)(\d+\.\d+\.\d+)", requirement)
            if not version:
                sys.exit(f"{crate['name']} requires {name} {requirement}; name all three numbers")
            found[name] = version[1]
    return found


def write_application(directory: Path, crates: list[Package]) -> None:
    lines = [
        'package = { name = "minimum", edition = "2024" }',
        'workspace = { members = ["transport"] }',
        "profile.dev = { debug = false }",
        "[dependencies]",
    ]
    pins: dict[str, str] = {}
    for crate in crates:
        path = json.dumps(str(Path(crate["manifest_path"]).parent))
        features = json.dumps(sorted(set(crate["features"]) - OMITTED_FEATURES))
        lines.append(f"{crate['name']} = {{path = {path}, default-features = false, features = {features}}}")
        for name, version in minimums(crate).items():
            pins |= dict.fromkeys([name, *PARTS.get(name, [])], version)
    lines += [f'{name} = {{ version = "={pin}", default-features = false }}' for name, pin in pins.items()]
    (directory / "src").mkdir(parents=True, exist_ok=True)
    (directory / "src/lib.rs").write_text("")
    (directory / "Cargo.toml").write_text("\n".join(lines) + "\n")
    (directory / "Cargo.lock").unlink(missing_ok=True)


def write_tests(directory: Path, crate: Package) -> None:
    """Cargo runs no test of a crate outside the workspace, so a package in it borrows the tests' source."""
    test = next(target for target in crate["targets"] if target["name"] == "it")
    path, features = json.dumps(str(Path(crate["manifest_path"]).parent)), sorted(crate["features"])
    lines = [
        f'package = {{ name = "{directory.name}", edition = "2024" }}',
        f'test = [{{ name = "it", path = {json.dumps(test["src_path"])} }}]',
        "[features]",
        f"default = {json.dumps(features)}",
        *(f'{feature} = ["{crate["name"]}/{feature}"]' for feature in features),
    ]
    sections = {None: ["[dependencies]", f"{crate['name']}.path = {path}"], "dev": ["[dev-dependencies]"]}
    for used in crate["dependencies"]:
        source = f'version = "{used["req"]}"' if used["source"] else f"path = {json.dumps(used['path'])}"
        defaults, enabled = json.dumps(used["uses_default_features"]), json.dumps(used["features"])
        options = f"{source}, default-features = {defaults}, features = {enabled}"
        sections[used["kind"]].append(f"{used['name']} = {{ {options} }}")
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "Cargo.toml").write_text("\n".join(lines + sections[None] + sections["dev"]) + "\n")


def mismatches(manifest: Path, crates: list[Package]) -> set[tuple[str, str, str]]:
    """The name, minimum and selected version of each dependency that a crate gets in another version."""
    graph = metadata(manifest)
    packages = {package["id"]: package for package in graph["packages"]}
    edges = {packages[node["id"]]["name"]: node["dependencies"] for node in graph["resolve"]["nodes"]}
    found = set()
    for crate in crates:
        used = {packages[id]["name"]: packages[id]["version"].split("+")[0] for id in edges[crate["name"]]}
        found |= {(name, least, used[name]) for name, least in minimums(crate).items() if used[name] != least}
    return found


def main() -> None:
    directory = Path(sys.argv[1])
    members = [crate for manifest in WORKSPACES for crate in metadata(manifest, "--no-deps")["packages"]]
    crates = [crate for crate in members if crate["publish"] != []]
    write_application(directory, crates)
    transport = next(crate for crate in crates if crate["name"] == "openconsensus-network-grpc")
    write_tests(directory / "transport", transport)
    application = directory / "Cargo.toml"
    # A requirement that spans two incompatible versions gets the later one, beside the pinned one.
    for name, least, used in mismatches(application, crates):
        update = ["cargo", "update", f"--manifest-path={application}", f"{name}@{used}", f"--precise={least}"]
        subprocess.run(update, check=True)
    if found := mismatches(application, crates):
        sys.exit("\n".join(f"a crate names {name} {least}, but gets {used}" for name, least, used in found))
    names = {name for crate in crates for name in minimums(crate)}
    print(f"the {len(names)} direct dependencies of {len(crates)} crates are at their minimums")


if __name__ == "__main__":
    main()
