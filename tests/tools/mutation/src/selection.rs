//! Chooses the mutants of a run.

use std::error::Error;
use std::path::Path;

use crate::breaks::Mutant;
use crate::copy::git;

#[derive(Debug, clap::Parser)]
pub(crate) struct Selection {
    /// Only mutants whose names contain this.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Only mutants of the files that have changed, committed or not, since the branch left this revision.
    #[arg(long, value_name = "REVISION")]
    changed: Option<String>,
    /// Only every Nth mutant, for a short run.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    every: u32,
    /// Selects the sample of `--every`. Any N consecutive numbers cover all mutants.
    #[arg(long, value_name = "NUMBER", default_value_t = 0, requires = "every")]
    sample: usize,
}

impl Selection {
    /// The result is empty only if no changed file has a mutant.
    pub(crate) fn choose<'a>(
        &self,
        workspace: &Path,
        mutants: &'a [Mutant],
    ) -> Result<Vec<&'a Mutant>, Box<dyn Error>> {
        let text = self.only.as_deref().unwrap_or_default();
        let mut chosen: Vec<&Mutant> = mutants.iter().filter(|mutant| mutant.name.contains(text)).collect();
        if chosen.is_empty() {
            return Err("no mutant has such a name; `--list` prints the names".into());
        }
        if let Some(revision) = &self.changed {
            let files = git(workspace, &["diff", "-z", "--name-only", "--merge-base", revision, "--"])?;
            chosen.retain(|mutant| files.split('\0').any(|file| file == mutant.file));
        }
        let step = chosen.len().clamp(1, self.every as usize);
        Ok(chosen.into_iter().skip(self.sample % step).step_by(step).collect())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    const FILES: [&str; 5] = ["a", "b", "c", "d", "e"];

    /// The chosen files, of which each has one mutant.
    fn choose(workspace: &Path, args: &str) -> Result<String, Box<dyn Error>> {
        let mutants = FILES.map(|file| {
            toml::from_str(&format!(
                "name='{file}'\nfile='{file}'\nrule=''\nfind=''\nreplace=''\ncaught_by=[]"
            ))
            .unwrap()
        });
        let selection = Selection::try_parse_from(format!("breaks {args}").split(' '))?;
        Ok(selection.choose(workspace, &mutants)?.iter().map(|mutant| &*mutant.file).collect())
    }

    #[test]
    fn consecutive_samples_cover_each_mutant_once() {
        let sample =
            |every, number| choose(Path::new("."), &format!("--every {every} --sample {number}")).unwrap();
        assert_eq!([7, 8, 9].map(|number| sample(3, number)), ["be", "c", "ad"]);
        assert_eq!(sample(100, 7), "c");
    }

    #[test]
    fn changed_files_are_those_of_the_branch_and_the_working_tree() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let run = |args: &str| git(root, &args.split(' ').collect::<Vec<_>>()).unwrap();
        let edit = |file: &str, text: &str| std::fs::write(root.join(file), text).unwrap();
        let commit = || run("-c user.name=test -c user.email=test@localhost commit --no-gpg-sign -am change");
        run("init -b main");
        FILES.iter().for_each(|file| edit(file, "old"));
        run("add .");
        commit();
        edit("a", "only on main");
        commit();
        run("switch -c work main~");
        assert_eq!(choose(root, "--changed main").unwrap(), "");
        edit("b", "committed");
        commit();
        edit("d", "uncommitted");
        assert_eq!(choose(root, "--changed main").unwrap(), "bd");
        assert!(choose(root, "--changed mian").unwrap_err().to_string().contains("mian"));
    }
}
