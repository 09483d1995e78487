//! Reads a small user-written text file in UTF-8 or UTF-16, with any line endings.

use std::path::Path;

use anyhow::{Context as _, ensure};

use crate::source::{InputKind, Source};

const BYTES_MAX: usize = 1 << 20;

/// Returns the file's text with line endings normalized to `\n`.
pub async fn read(path: &Path) -> anyhow::Result<String> {
    let read = async {
        let file = tokio::io::BufReader::new(tokio::fs::File::open(path).await?);
        let mut source = Source::new(file, InputKind::Text);
        let mut bytes = Vec::new();
        while let more @ [_, ..] = source.available().await.map_err(anyhow::Error::msg)? {
            let count = more.len();
            bytes.extend_from_slice(more);
            ensure!(bytes.len() <= BYTES_MAX, "it is larger than 1 MiB");
            source.consume(count);
        }
        let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
        let text = text.context("it is neither UTF-8, nor UTF-16 with a byte-order mark")?;
        Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
    };
    read.await.with_context(|| format!("can't read {}", path.display()))
}
