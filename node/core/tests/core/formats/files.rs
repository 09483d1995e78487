//! Reads the golden files and the hex examples in the documentation.

use super::*;

/// Digits in pairs, with any white space between them.
fn unhex(text: &str) -> Bytes {
    let digits: Vec<u32> =
        text.split_whitespace().flat_map(str::chars).map(|c| c.to_digit(16).unwrap()).collect();
    assert_eq!(digits.len() % 2, 0, "half a byte in {text}");
    digits.chunks(2).map(|pair| u8::try_from(pair[0] << 4 | pair[1]).unwrap()).collect()
}

/// The bytes of the golden file of this name, whichever release has it.
pub(crate) fn golden(name: &str) -> Bytes {
    let below = |folder: PathBuf| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let releases = below(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden"));
    let files = releases.flat_map(below).flat_map(below);
    let named: Vec<PathBuf> = files.filter(|file| file.file_stem().unwrap() == name).collect();
    let [file] = &named[..] else { panic!("{} golden files are called {name}", named.len()) };
    unhex(&fs::read_to_string(file).unwrap())
}

/// The examples of a page: name and bytes.
fn examples(page: &str) -> Vec<(String, Bytes)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/formats").join(page);
    let text = fs::read_to_string(path).unwrap();
    let read = |block: &str| {
        let (name, lines) = block.split_once('\n').unwrap();
        let (lines, _) = lines.split_once("```").unwrap();
        let hex: String = lines.lines().filter_map(|line| line.split('|').next()).collect();
        (name.to_owned(), unhex(&hex))
    };
    text.split("```hex ").skip(1).map(read).collect()
}

#[test]
fn every_example_on_the_pages_is_a_golden_file() {
    for page in ["commands.md", "checkpoints.md", "event-index.md"] {
        let examples = examples(page);
        assert!(examples.len() >= 3, "{page} has {} examples", examples.len());
        for (name, bytes) in examples {
            assert_eq!(bytes, golden(&name), "{name} on {page}");
        }
    }
}
