//! The compression codecs that this library writes. It reads every codec of the batch format,
//! because Kafka clients use more of them.

use std::fmt;

/// How the records of a batch are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4: faster.
    Lz4,
    /// Zstandard: smaller output.
    Zstd,
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        quipu_batch::Compression::from(*self).fmt(f)
    }
}

impl From<Compression> for quipu_batch::Compression {
    fn from(compression: Compression) -> Self {
        match compression {
            Compression::None => quipu_batch::Compression::None,
            Compression::Lz4 => quipu_batch::Compression::Lz4,
            Compression::Zstd => quipu_batch::Compression::Zstd,
        }
    }
}
