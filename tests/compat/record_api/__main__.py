"""Records the public API of the working tree as a release: python3 -B tests/compat/record_api RELEASE

Writes tests/api/RELEASE/, without the lines of earlier releases. tests/api/main.rs must include its files.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

from syntax import CRATES, Json, Syntax, exports
from uses import Use, bounds_by_type, declaration, implementations

ROOT = Path(__file__).resolve().parents[3]
API = ROOT / "tests/compat/tests/api"
HEADER = "// This file is @generated from the rustdoc JSON of the release, and frozen."
FORMAT_VERSION = 57


def document() -> dict[str, Json]:
    """rustdoc's JSON of each library crate, with the features of the whole workspace."""
    # The JSON output is unstable. By default it also omits public items that a hidden module defines.
    options = "-Z unstable-options --output-format json --document-hidden-items"
    # RUSTC_BOOTSTRAP reruns build scripts, which would invalidate the usual target and build directories.
    directories = {"CARGO_TARGET_DIR": "target/api", "CARGO_BUILD_BUILD_DIR": "target/api"}
    flags = {"RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": options} | directories
    packages = [f"--package={name.replace('_', '-')}" for name in CRATES]
    unified = ["-Z", "feature-unification", "--config", "resolver.feature-unification='workspace'"]
    # Unification omits a feature that only dev-dependencies enable.
    features = "--features=openconsensus-service/fjall"
    command = ["cargo", "doc", "--no-deps", "--lib", *packages, features, *unified]
    subprocess.run(command, cwd=ROOT, env=os.environ | flags, check=True)
    crates = {name: json.loads((ROOT / f"target/api/doc/{name}.json").read_text()) for name in CRATES}
    found = crates["openconsensus"]["format_version"]
    if found != FORMAT_VERSION:
        sys.exit(f"rustdoc writes format {found}; this program reads {FORMAT_VERSION}, that of Rust 1.95")
    return crates


def uses_by_file(crates: dict[str, Json]) -> dict[str, list[Use]]:
    exported, public = {}, dict[str, str]()
    for name, crate in crates.items():
        found = exports(crate, crate["index"][str(crate["root"])], CRATES[name])
        exported[name] = sorted(found, key=lambda export: export[0])
        # An item is named by its shortest path in the crate that defines it.
        for path, id in sorted(exported[name], key=lambda export: export[0].count("::")):
            definition = crate["paths"].get(str(id), {"path": [""]})["path"]
            if definition[0] == name:
                public.setdefault("::".join(definition), path)
    bounds = dict(pair for crate in crates.values() for pair in bounds_by_type(Syntax(crate, public, {})))
    files = {}
    for name, crate in crates.items():
        syntax, uses = Syntax(crate, public, bounds), list[Use]()
        for path, id in exported[name]:
            if str(id) in crate["index"]:
                uses.extend(declaration(syntax, path, syntax.item(id)))
        uses.extend(sorted(implementations(syntax)))
        blocks = [[f"const _: () = {{ {form} }};" for form in use] for use in uses]
        files[f"{CRATES[name]}.rs"] = [[f"use {path} as _;"] for path, _ in exported[name]] + blocks
    return files


def errors(directory: Path) -> dict[tuple[str, int], str]:
    """Type-checks the consumer, and returns the errors in `directory` by file and line."""
    command = ["cargo", "clippy", "--workspace", "--test", "api", "--message-format", "json"]
    result = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=False)
    found = {}
    for message in (json.loads(line).get("message") for line in result.stdout.splitlines()):
        if message and message["level"] == "error":
            for span in message["spans"]:
                path = ROOT / span["file_name"]
                if span["is_primary"] and path.parent == directory:
                    found[path.name, span["line_start"]] = message["message"]
    if result.returncode != 0 and not found:
        sys.exit("the errors are in other files: run .ci/run api")
    return found


def record(directory: Path) -> None:
    known = {line for path in API.rglob("*.rs") for line in path.read_text().splitlines()}
    files = uses_by_file(document())
    directory.mkdir()
    while True:
        for name, uses in files.items():
            files[name] = list({use[0]: use for use in uses if use and use[0] not in known}.values())
            (directory / name).write_text("\n".join([HEADER, *(use[0] for use in files[name]), ""]))
        failed = errors(directory)
        if not failed:
            return
        for (name, line), error in failed.items():
            use = files[name][line - 2]
            form = use.pop(0)
            if not use:
                print(f"not recorded: {form}\n    {error}")


if __name__ == "__main__":
    if len(sys.argv) != 2 or (API / sys.argv[1]).exists():
        sys.exit(f"{__doc__}\nRELEASE must be new: a recorded release never changes.")
    record(API / sys.argv[1])
