//! Detects whether the reader of stdout has closed the pipe, and whether it has drained it.
//!
//! `EPIPE` occurs only on a write, but a command that waits for records has to notice earlier.

use std::io::{Stdout, stdout};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use quipu_command::output::PipeClosedError;
use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::sleep;

/// Poll interval for the unread bytes in a pipe; the kernel has no notification for an empty pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Watches the read end of a pipe. A file or terminal counts as always open and drained.
#[derive(Debug)]
pub(crate) struct PipeReader<F: AsRawFd>(Option<AsyncFd<F>>);

impl PipeReader<Stdout> {
    pub(crate) fn of_stdout() -> PipeReader<Stdout> {
        PipeReader::of(stdout())
    }
}

impl<F: AsRawFd + AsFd> PipeReader<F> {
    #[allow(unsafe_code, reason = "tokio has no safe way to wait for the end of any descriptor")]
    fn of(end: F) -> PipeReader<F> {
        let is_pipe = fstat(&end).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_fifo());
        if !is_pipe {
            return PipeReader(None);
        }
        // SAFETY: `end` is moved in, is never given away, and names one descriptor that stays open
        // as long as it lives: that of stdout as long as the process does, that of a file its own.
        PipeReader(unsafe { AsyncFd::register_with_interest(end, Interest::ERROR) }.ok())
    }

    /// Waits until the reader has closed the pipe.
    pub(crate) async fn gone(&self) {
        let Some(pipe) = &self.0 else { return std::future::pending().await };
        // The wait itself fails only when the runtime shuts down.
        while pipe.ready(Interest::ERROR).await.is_ok_and(|guard| !guard.ready().is_error()) {}
    }

    /// Waits until everything written so far was read.
    ///
    /// # Errors
    /// If the reader closes the pipe first.
    pub(crate) async fn has_read_all(&self) -> Result<(), PipeClosedError> {
        let Some(pipe) = &self.0 else { return Ok(()) };
        while ioctl_fionread(pipe.get_ref()).is_ok_and(|unread| unread > 0) {
            tokio::select! {
                biased;
                () = self.gone() => return Err(PipeClosedError),
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_closed_pipe_is_noticed_without_a_write() {
        let (reader, writer) = std::io::pipe().unwrap();
        let watched = PipeReader::of(writer);
        assert!(watched.gone().now_or_never().is_none());
        drop(reader);
        watched.gone().await;
        watched.gone().await;
    }

    #[tokio::test]
    async fn what_is_in_the_pipe_is_not_read_yet() {
        let (mut reader, mut writer) = std::io::pipe().unwrap();
        let watched = PipeReader::of(writer.try_clone().unwrap());
        assert_eq!(watched.has_read_all().await, Ok(()));
        writer.write_all(b"ab").unwrap();
        reader.read_exact(&mut [0]).unwrap();
        assert!(watched.has_read_all().now_or_never().is_none());
        reader.read_exact(&mut [0]).unwrap();
        assert_eq!(watched.has_read_all().await, Ok(()));
        writer.write_all(b"c").unwrap();
        drop(reader);
        assert_eq!(watched.has_read_all().await, Err(PipeClosedError));
    }

    #[tokio::test]
    async fn a_file_has_no_reader_to_wait_for() {
        let watched = PipeReader::of(tempfile::tempfile().unwrap());
        assert_eq!(watched.has_read_all().await, Ok(()));
        assert!(watched.gone().now_or_never().is_none());
    }
}
