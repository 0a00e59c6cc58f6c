//! Copies the guide's chapters to `OUT_DIR` for rustdoc, and rewrites their links, which name files so that
//! they work in a repository browser.

use std::path::PathBuf;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=guide");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    for entry in fs::read_dir("guide")? {
        let entry = entry?;
        // An editor's lock file may be a dangling link with the same extension.
        if entry.path().is_file() && entry.path().extension().is_some_and(|extension| extension == "md") {
            fs::write(out.join(entry.file_name()), for_rustdoc(&fs::read_to_string(entry.path())?))?;
        }
    }
    Ok(())
}

fn for_rustdoc(mut chapter: &str) -> String {
    let mut rewritten = String::new();
    while let Some((before, after)) = chapter.split_once("](")
        && let Some((target, rest)) = after.split_once(')')
    {
        let (lead, text) = before.rsplit_once('[').unwrap_or((before, ""));
        let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
        rewritten += &if let Some(path) = file.strip_prefix("../../") {
            format!("{lead}{}", repository_link(text, path, anchor))
        } else if let Some(lead) = lead.strip_suffix('!') {
            format!("{lead}{text}: see `openconsensus/guide/{file}`.")
        } else if let (true, Some(item)) = (file.starts_with("../src/"), anchor.strip_prefix('#')) {
            format!("{before}](crate::{item})")
        } else if let (false, Some(name)) = (file.contains('/'), file.strip_suffix(".md")) {
            format!("{before}](crate::guide::{name}{anchor})")
        } else {
            format!("{before}]({target})")
        };
        chapter = rest;
    }
    rewritten + chapter
}

/// Rustdoc lacks the repository's other files. Links to one at the tag of this release, or names it in plain
/// text if the manifest has no `repository`.
fn repository_link(text: &str, path: &str, anchor: &str) -> String {
    match env!("CARGO_PKG_REPOSITORY").trim_end_matches('/').trim_end_matches(".git") {
        "" if text.contains(path) => text.to_owned(),
        "" => format!("{text} (`{path}` in the repository)"),
        repository => format!("[{text}]({repository}/blob/v{}/{path}{anchor})", env!("CARGO_PKG_VERSION")),
    }
}
