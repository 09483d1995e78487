//! Locates the `quipud` binary. In order: the explicit path, next to this executable, `$QUIPUD`, a
//! build path supplied by the caller, `$PATH`.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::bail;

const NAME: &str = "quipud";

/// Finds `quipud`. An explicitly `named` file must exist; paths in `builds` may be missing.
///
/// # Errors
/// If it is not found. The message lists the locations searched.
pub fn find(named: Option<&Path>, builds: &[&str]) -> anyhow::Result<PathBuf> {
    if let Some(named) = named {
        return if named.is_file() {
            Ok(named.to_owned())
        } else {
            bail!("there is no file {}", named.display())
        };
    }
    let beside = env::current_exe().ok().and_then(|exe| exe.parent().map(Path::to_owned));
    let named = env::var_os("QUIPUD").map(PathBuf::from);
    let path = env::var_os("PATH").unwrap_or_default();
    let on_path = env::split_paths(&path).map(|folder| folder.join(NAME));
    let others: Vec<PathBuf> = builds.iter().map(PathBuf::from).chain(on_path).collect();
    choose(beside.as_deref(), named.as_deref(), &others)
}

fn choose(
    beside: Option<&Path>,
    named: Option<&Path>,
    others: &[PathBuf],
) -> anyhow::Result<PathBuf> {
    if let Some(found) = beside.map(|folder| folder.join(NAME)).filter(|file| file.is_file()) {
        return Ok(found);
    }
    if let Some(named) = named {
        if named.is_file() {
            return Ok(named.to_owned());
        }
        bail!("QUIPUD is {}, and there is no such file", named.display());
    }
    if let Some(found) = others.iter().find(|file| file.is_file()) {
        return Ok(found.clone());
    }
    let folder = beside.map_or_else(|| "this binary".to_owned(), |b| b.display().to_string());
    bail!(
        "there is no `{NAME}` in {folder} or on the path; install it too, in a clone by \
         `cargo build -p quipud`, or set QUIPUD to the file"
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_binary_beside_this_one_comes_first_then_the_variable_then_the_path() {
        let beside = tempfile::tempdir().unwrap();
        let path = tempfile::tempdir().unwrap();
        let others = [path.path().join("missing"), path.path().join(NAME)];
        fs::write(path.path().join(NAME), "").unwrap();
        let found = choose(Some(beside.path()), None, &others).unwrap();
        assert_eq!(found, path.path().join(NAME));

        let named = path.path().join("other");
        fs::write(&named, "").unwrap();
        assert_eq!(choose(Some(beside.path()), Some(&named), &others).unwrap(), named);

        fs::write(beside.path().join(NAME), "").unwrap();
        let found = choose(Some(beside.path()), Some(&named), &others).unwrap();
        assert_eq!(found, beside.path().join(NAME));
    }

    #[test]
    fn a_missing_binary_is_an_error_that_says_how_to_get_one() {
        let empty = tempfile::tempdir().unwrap();
        let error = choose(Some(empty.path()), None, &[]).unwrap_err().to_string();
        assert!(error.contains("cargo build -p quipud"), "{error}");
        let error = choose(None, Some(&empty.path().join("x")), &[]).unwrap_err().to_string();
        assert!(error.starts_with("QUIPUD is "), "{error}");
    }
}
