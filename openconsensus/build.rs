//! Copies the guide's chapters to `OUT_DIR` for rustdoc, and rewrites their links, which name files so that they work in a repository browser.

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
        // Rustdoc has neither the repository's other files nor pictures, so their paths stand in for the links.
        rewritten += &if let Some(path) = file.strip_prefix("../../") {
            if text.contains(path) { format!("{lead}{text}") } else { format!("{lead}{text} (`{path}`)") }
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
