//! Follows a path through `super`, imports and re-exports, to the module that defines its item.

use crate::source::{Source, sources};
use crate::tokens::{Mention, Role};

/// A longer chain of imports is a cycle, such as `use a::a;` for a crate's macro.
const IMPORTS_MAX: usize = 8;

/// Whether `path` is `module`, or lies inside it.
pub(crate) fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The path of a library file's module, such as `crate::engine::timer`.
pub(crate) fn module_of(source: &Source) -> String {
    match source.path.split_once("/src/") {
        None | Some((_, "lib.rs")) => "crate".to_owned(),
        Some((_, file)) => format!("crate::{}", file.trim_end_matches(".rs").replace('/', "::")),
    }
}

/// The absolute paths by which `mention` reaches its item: those of the imports on the way, and last that of
/// the definition. They begin with `crate`, unless they belong to another crate or to a local item.
///
/// A lone name has none, because it may be a variable. If it is imported, then that import is a mention too.
pub(crate) fn route(source: &Source, mention: &Mention) -> Vec<String> {
    if mention.path.len() == 1 {
        return Vec::new();
    }
    let mut route = Vec::new();
    let definition = resolve(source, mention.line, &mention.path, &mut route);
    let exported = definition.strip_prefix("crate::").filter(|_| mention.role == Role::Macro);
    route.push(exported.and_then(|name| exported_macro(source, name)).unwrap_or(definition));
    route
}

/// The absolute path of the item that `path` names at this line.
pub(crate) fn definition(source: &Source, line: usize, path: &[String]) -> String {
    resolve(source, line, path, &mut Vec::new())
}

/// `#[macro_export]` puts a macro at the crate's root. This returns its path in the module that defines it.
fn exported_macro(source: &Source, name: &str) -> Option<String> {
    let directory = format!("{}/src", source.path.split_once("/src/")?.0);
    let defines = |[first, second]: &[Mention; 2]| first.name() == "macro_rules" && second.name() == name;
    let mut files = sources().values().filter(|file| file.is_under(&directory));
    let file = files.find(|file| file.tokens.mentions.array_windows().any(defines))?;
    Some(format!("{}::{name}", module_of(file)))
}

fn resolve(source: &Source, line: usize, path: &[String], route: &mut Vec<String>) -> String {
    let own = module_of(source);
    let inline = source.syntax.modules.iter().filter(|module| module.lines.contains(&line));
    let mut current = inline.fold(own.clone(), |outer, module| format!("{outer}::{}", module.name));
    for (position, segment) in path.iter().enumerate() {
        match segment.as_str() {
            "crate" => current = "crate".to_owned(),
            "self" => {}
            "super" => current.truncate(current.rfind("::").unwrap_or(current.len())),
            _ => {
                let scope =
                    if position == 0 || current == own { Some(source) } else { file_of(source, &current) };
                current = format!("{current}::{segment}");
                let Some(scope) = scope else { continue };
                if scope.syntax.modules.iter().any(|module| module.name == *segment) {
                    continue;
                }
                let mut imports = scope.syntax.imports.iter();
                if let Some(import) =
                    imports.find(|import| import.name == *segment && !scope.is_test(import.line))
                    && route.len() < IMPORTS_MAX
                {
                    route.push(current);
                    current = resolve(scope, import.line, &import.path, route);
                } else if position == 0 {
                    return path.join("::");
                }
            }
        }
    }
    current
}

/// The file of `module`, in the crate of `source`.
fn file_of(source: &Source, module: &str) -> Option<&'static Source> {
    let (package, _) = source.path.split_once("/src/")?;
    let file = if module == "crate" { "lib" } else { module.strip_prefix("crate::")? };
    sources().get(&format!("{package}/src/{}.rs", file.replace("::", "/")))
}
