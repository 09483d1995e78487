//! Checks that this machine can compile RocksDB: it needs a C++ compiler, libclang and its headers.
//!
//! Without them cargo would run for minutes and then fail with a page of output. Other packages
//! depend on this one only so that its build script runs before theirs. The checks search the same
//! paths as the crates `cc` and `clang-sys`. When in doubt they pass, because a late failure is
//! better than rejecting a build that would have worked.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

/// The file system and environment to inspect. Tests supply their own.
pub struct Machine<'a> {
    /// The file system root: `/`, except in tests.
    pub root: &'a Path,
    /// Returns an environment variable, or `None` if it is unset or empty.
    pub variable: &'a dyn Fn(&str) -> Option<OsString>,
    /// The output of `llvm-config --prefix`.
    pub llvm_prefix: Option<PathBuf>,
}

/// For each package manager: program, install command, C++ compiler package, libclang package.
const INSTALL: [(&str, &str, &str, &str); 4] = [
    ("apt-get", "apt-get install", "g++", "libclang-dev"),
    ("dnf", "dnf install", "gcc-c++", "clang-devel"),
    ("zypper", "zypper install", "gcc-c++", "clang-devel"),
    ("pacman", "pacman -S", "gcc", "clang"),
];

/// Returns a line that names what is missing and how to install it, or `None` if nothing is.
pub fn missing(machine: &Machine<'_>) -> Option<String> {
    let what = match (machine.has_compiler(), machine.has_libclang()) {
        (true, true) => return None,
        (false, true) => "a C++ compiler",
        (true, false) => "libclang with its headers",
        (false, false) => "a C++ compiler and libclang with its headers",
    };
    let manager = INSTALL.iter().find(|(program, ..)| machine.has_program(|name| name == *program));
    let remedy = match manager {
        // Always name both packages: installing one again is harmless.
        Some((_, install, compiler, clang)) => format!("run: {install} {compiler} {clang}"),
        None => "install it, or set CXX and LIBCLANG_PATH".to_owned(),
    };
    Some(format!("quipud needs {what} to build RocksDB; {remedy}"))
}

impl Machine<'_> {
    fn has_compiler(&self) -> bool {
        // A prebuilt RocksDB needs no compiler.
        self.is_set("ROCKSDB_LIB_DIR")
            || ["CXX", "HOST_CXX", "TARGET_CXX"].iter().any(|name| self.is_set_for_target(name))
            || self.has_program(|name| ["c++", "g++", "clang++"].contains(&name))
    }

    fn has_libclang(&self) -> bool {
        if let Some(path) = (self.variable)("LIBCLANG_PATH") {
            // The variable names a file or a folder. A user who sets it is trusted to have the
            // headers.
            let path = PathBuf::from(path);
            return path.is_file() || entries(&path).iter().any(|file| is_libclang(file));
        }
        let folders = self.library_folders();
        let found = |folder: &&PathBuf| entries(folder).iter().any(|file| is_libclang(file));
        folders.iter().any(|folder| found(&folder)) && self.has_clang_headers(&folders)
    }

    /// Where clang-sys looks for libclang.
    fn library_folders(&self) -> Vec<PathBuf> {
        let mut folders: Vec<PathBuf> = Vec::new();
        if let Some(prefix) = &self.llvm_prefix {
            folders.extend(["bin", "lib", "lib64"].map(|folder| prefix.join(folder)));
        }
        for name in ["LD_LIBRARY_PATH", "LIBRARY_PATH"] {
            let paths = (self.variable)(name).unwrap_or_default();
            folders.extend(std::env::split_paths(&paths));
        }
        for parent in ["usr", "usr/local"] {
            let top = entries(&self.root.join(parent));
            for folder in top.into_iter().filter(|path| name_starts_with(path, &["lib", "llvm"])) {
                let inner = entries(&folder);
                folders.extend(inner.iter().flat_map(|folder| entries(folder)));
                folders.extend(inner);
                folders.push(folder);
            }
        }
        folders.retain(|folder| folder.is_dir());
        folders
    }

    /// Whether libclang will find `stddef.h`, or a variable supplies an include path.
    fn has_clang_headers(&self, library_folders: &[PathBuf]) -> bool {
        let beside = |folder: &PathBuf| {
            let versions = entries(&folder.join("clang"));
            versions.iter().any(|version| version.join("include/stddef.h").exists())
        };
        ["CPATH", "C_INCLUDE_PATH", "CLANG_PATH"].iter().any(|name| self.is_set(name))
            || self.is_set_for_target("BINDGEN_EXTRA_CLANG_ARGS")
            || self.has_program(|name| name == "clang" || name.starts_with("clang-"))
            || self.root.join("usr/include/stddef.h").exists()
            || library_folders.iter().any(beside)
    }

    fn is_set(&self, name: &str) -> bool {
        (self.variable)(name).is_some()
    }

    /// Whether `NAME` or `NAME_<target>` is set, with hyphens or underscores in the target.
    fn is_set_for_target(&self, name: &str) -> bool {
        let target = (self.variable)("TARGET").unwrap_or_default();
        let target = target.to_string_lossy();
        self.is_set(name)
            || self.is_set(&format!("{name}_{target}"))
            || self.is_set(&format!("{name}_{}", target.replace('-', "_")))
    }

    fn has_program(&self, matches: impl Fn(&str) -> bool) -> bool {
        let paths = (self.variable)("PATH").unwrap_or_default();
        std::env::split_paths(&paths)
            .flat_map(|folder| entries(&folder))
            .any(|program| program.file_name().and_then(|name| name.to_str()).is_some_and(&matches))
    }
}

/// The entries of a folder; empty if it does not exist.
fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn name_starts_with(path: &Path, prefixes: &[&str]) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// Matches `libclang.so`, `libclang-14.so.1` and so on, but not `libclang-cpp.so`, which is another
/// library, or a dangling symlink.
fn is_libclang(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    (name.starts_with("libclang.so") || name.starts_with("libclang-") && name.contains(".so"))
        && !name.contains("-cpp.")
        && file.exists()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Runs [`missing`] on a machine with these files and variables. `ROOT` in a variable stands
    /// for the folder that holds the files.
    fn check(name: &str, files: &[&str], variables: &[(&str, &str)]) -> Option<String> {
        let root = std::env::temp_dir().join(format!("needs-{name}-{}", std::process::id()));
        for file in files {
            let file = root.join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        let mut variables: BTreeMap<&str, String> = variables
            .iter()
            .map(|(name, value)| (*name, value.replace("ROOT", root.to_str().unwrap())))
            .collect();
        variables.insert("PATH", root.join("usr/bin").display().to_string());
        variables.insert("TARGET", "x86_64-unknown-linux-gnu".to_owned());
        let variable = |name: &str| variables.get(name).map(Into::into);
        let check = missing(&Machine { root: &root, variable: &variable, llvm_prefix: None });
        let _ = fs::remove_dir_all(root);
        check
    }

    const COMPILER: &str = "usr/bin/c++";
    const LIBRARY: &str = "usr/lib/llvm-14/lib/libclang.so.1";
    const HEADER: &str = "usr/lib/llvm-14/lib/clang/14.0.6/include/stddef.h";

    #[test]
    fn a_machine_with_all_requirements_passes() {
        assert_eq!(check("debian", &[COMPILER, LIBRARY, HEADER], &[]), None);
        let fedora = ["usr/bin/g++", "usr/lib64/libclang.so.21.1", "usr/bin/clang-21"];
        assert_eq!(check("fedora", &fedora, &[]), None);
        let own = ["usr/bin/c++", "usr/local/llvm20/lib/libclang.so", "usr/include/stddef.h"];
        assert_eq!(check("own", &own, &[]), None);
    }

    #[test]
    fn each_missing_part_is_named_with_the_command_that_installs_it() {
        let apt = "usr/bin/apt-get";
        let run = "to build RocksDB; run: apt-get install g++ libclang-dev";
        let cases: [(&[&str], &str); 5] = [
            (&[apt], "a C++ compiler and libclang with its headers"),
            (&[apt, LIBRARY, HEADER], "a C++ compiler"),
            (&[apt, COMPILER], "libclang with its headers"),
            (&[apt, COMPILER, LIBRARY], "libclang with its headers"),
            (&[apt, COMPILER, HEADER, "usr/lib/libclang-cpp.so.14"], "libclang with its headers"),
        ];
        for (index, (files, what)) in cases.into_iter().enumerate() {
            let wanted = format!("quipud needs {what} {run}");
            assert_eq!(check(&format!("part-{index}"), files, &[]), Some(wanted));
        }
        assert!(check("unknown", &[], &[]).unwrap().ends_with("set CXX and LIBCLANG_PATH"));
    }

    #[test]
    fn paths_from_environment_variables_are_trusted() {
        let clang = ("LIBCLANG_PATH", "ROOT/opt/llvm");
        let library = "opt/llvm/libclang.so";
        assert_eq!(check("cxx", &[library], &[clang, ("CXX_x86_64_unknown_linux_gnu", "a")]), None);
        assert_eq!(check("built", &[library], &[clang, ("ROCKSDB_LIB_DIR", "/a")]), None);
        let file = ("LIBCLANG_PATH", "ROOT/opt/llvm/libclang.so");
        assert_eq!(check("file", &[COMPILER, library], &[file]), None);
        let headers = ("BINDGEN_EXTRA_CLANG_ARGS", "-I/a");
        assert_eq!(check("headers", &[COMPILER, LIBRARY], &[headers]), None);
        // With `LIBCLANG_PATH` set, clang-sys searches no other folder.
        assert!(check("wrong", &[COMPILER, LIBRARY, HEADER], &[clang]).is_some());
    }
}
