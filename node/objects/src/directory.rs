//! A directory as an object store, on a local disk or on a share such as NFS.
//!
//! An upload writes and syncs `NAME#NUMBER`, and then gives it its name. The crate `object_store`
//! has the same layout, but hides such files, so a killed upload would keep erased records for
//! ever. It also leaves the modes to the umask.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryFutureExt as _};

use crate::deadline::Deadline;
use crate::{ObjectStore, PutMode, StoreError, StoreResult};

/// A share takes writes into its cache at once, so only a sync shows that they move.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;
const READ_PIECE_BYTES: u64 = 256 << 10;
/// How often an upload makes its folder, which a deletion may remove while it is empty.
const FOLDER_ATTEMPTS_MAX: usize = 100;
const SETGID: u32 = 0o2000;

/// The root need not exist before the first upload.
pub(crate) struct Directory {
    pub(crate) root: PathBuf,
}

/// One request, on a thread that may block.
struct Request {
    root: PathBuf,
    deadline: Deadline,
}

/// The modes of what an upload creates.
#[derive(Clone, Copy)]
struct Modes {
    file: u32,
    folder: u32,
}

impl ObjectStore for Directory {
    fn put(&self, name: &str, parts: Vec<Bytes>, mode: PutMode) -> BoxFuture<'_, StoreResult<()>> {
        let name = name.to_owned();
        self.run(move |request| match request.put(&name, &parts, mode) {
            Ok(true) => Ok(()),
            Ok(false) => Err(StoreError::Exists(name)),
            Err(error) => Err(request.failed("write", &name, &error)),
        })
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> BoxFuture<'_, StoreResult<Bytes>> {
        let name = name.to_owned();
        self.run(move |request| {
            request.get(&name, range).map_err(|error| match error.kind() {
                ErrorKind::NotFound => StoreError::NotFound(name),
                _ => request.failed("read", &name, &error),
            })
        })
    }

    fn list(&self, folder: &str) -> BoxStream<'static, StoreResult<String>> {
        let folder = folder.trim_end_matches('/').to_owned();
        let names = self.run(move |request| {
            let mut names = Vec::new();
            let walked = request.walk(&folder, &mut |name| {
                names.push(Ok(name));
                ControlFlow::Continue(())
            });
            walked.map(|_| stream::iter(names))
        });
        names.try_flatten_stream().boxed()
    }

    fn folders(&self) -> BoxFuture<'_, StoreResult<Vec<String>>> {
        self.run(|request| {
            let entries = request.entries("").map_err(|it| request.failed("list", "", &it))?;
            // As in a bucket, a folder without objects is none. One that can't be read, such as
            // `lost+found`, may have some: the error is for the caller who lists it.
            let has_objects = |name: &String| {
                request.walk(name, &mut |_| ControlFlow::Break(())) != Ok(ControlFlow::Continue(()))
            };
            let folders = entries.into_iter().filter_map(|it| it.is_folder.then_some(it.name));
            Ok(folders.filter(has_objects).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, StoreResult<()>> {
        self.run(move |request| request.delete(&names))
    }
}

impl Directory {
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Request) -> StoreResult<T> + Send + 'static,
    ) -> BoxFuture<'static, StoreResult<T>> {
        let root = self.root.clone();
        Box::pin(async move {
            let request = Request { root, deadline: Deadline::current() };
            let done = tokio::task::spawn_blocking(|| work(request)).await;
            done.unwrap_or_else(|error| Err(StoreError::Failed(error.to_string())))
        })
    }
}

struct Entry {
    name: String,
    is_folder: bool,
}

impl Request {
    /// Returns false if `mode` forbids replacing the object that is there.
    fn put(&self, name: &str, parts: &[Bytes], mode: PutMode) -> io::Result<bool> {
        let path = self.path_of(name)?;
        // The number is random: after a deletion of this file, no other upload may take its name,
        // or this one would publish the other's unfinished bytes.
        let staged = self.path_of(&format!("{name}#{}", rand::random::<u64>()))?;
        let file = create_file(&staged, self.modes()?)?;
        let published = self.write(file, parts).and_then(|()| match mode {
            PutMode::Overwrite => fs::rename(&staged, &path),
            PutMode::Create => fs::hard_link(&staged, &path),
        });
        if published.is_err() || mode == PutMode::Create {
            // If it stays, it is listed and collected like that of a killed upload.
            drop(fs::remove_file(&staged));
        }
        match published {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(false),
            other => other?,
        }
        // All of them: the upload that has made one may not have synced it yet.
        let mut folders = path.ancestors().skip(1).take_while(|it| it.starts_with(&self.root));
        folders.try_for_each(sync_folder).map(|()| true)
    }

    /// A root with the setgid bit is how an operator shares it with a group, as for nodes that run
    /// under different users. That group gets the rights that it has on the root.
    fn modes(&self) -> io::Result<Modes> {
        let root = if_present(fs::metadata(&self.root))?.map_or(0, |it| it.permissions().mode());
        let shared = if root & SETGID == 0 { 0 } else { root & (SETGID | 0o070) };
        Ok(Modes { file: 0o600 | (shared & 0o060), folder: 0o700 | shared })
    }

    fn write(&self, mut file: File, parts: &[Bytes]) -> io::Result<()> {
        let mut unsynced_bytes = 0;
        for piece in parts.iter().flat_map(|part| part.chunks(UNSYNCED_BYTES_MAX)) {
            if unsynced_bytes + piece.len() > UNSYNCED_BYTES_MAX {
                file.sync_data()?;
                unsynced_bytes = 0;
            }
            self.deadline.note_sent(piece.len());
            file.write_all(piece)?;
            unsynced_bytes += piece.len();
        }
        file.sync_all()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let mut file = File::open(self.path_of(name)?)?;
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            return Err(ErrorKind::NotFound.into());
        }
        let range = range.unwrap_or(0..u64::MAX);
        let end = range.end.min(metadata.len());
        let start = range.start.min(end);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(usize::try_from(end - start).unwrap_or(usize::MAX))?;
        let mut rest = file.take(end - start);
        loop {
            match rest.by_ref().take(READ_PIECE_BYTES).read_to_end(&mut bytes)? {
                0 => return Ok(bytes.into()),
                read_bytes => self.deadline.note_received(read_bytes),
            }
        }
    }

    /// Calls `visit` with the name of each file below a folder, until it breaks.
    fn walk(
        &self,
        folder: &str,
        visit: &mut dyn FnMut(String) -> ControlFlow<()>,
    ) -> StoreResult<ControlFlow<()>> {
        for entry in self.entries(folder).map_err(|error| self.failed("list", folder, &error))? {
            let flow =
                if entry.is_folder { self.walk(&entry.name, visit)? } else { visit(entry.name) };
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Follows links. What is deleted meanwhile is left out.
    fn entries(&self, folder: &str) -> io::Result<Vec<Entry>> {
        let path = if folder.is_empty() { self.root.clone() } else { self.path_of(folder)? };
        let mut entries = Vec::new();
        for entry in if_present(fs::read_dir(path))?.into_iter().flatten() {
            let entry = entry?;
            self.deadline.note_file();
            let is_folder = entry.file_type().and_then(|kind| {
                Ok(if kind.is_symlink() {
                    fs::metadata(entry.path())?.is_dir()
                } else {
                    kind.is_dir()
                })
            });
            // A name that is not UTF-8 is no object's.
            if let (Some(is_folder), Some(name)) =
                (if_present(is_folder)?, entry.file_name().to_str())
            {
                let name =
                    if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") };
                entries.push(Entry { name, is_folder });
            }
        }
        Ok(entries)
    }

    fn delete(&self, names: &[String]) -> StoreResult<()> {
        let (mut first, mut folders) = (Ok(()), BTreeSet::new());
        for name in names {
            let removed = self.path_of(name).and_then(|path| if_present(fs::remove_file(path)));
            self.deadline.note_file();
            match removed {
                Ok(_) => drop(folders.insert(name.rsplit_once('/').map_or("", |it| it.0))),
                Err(error) => first = first.and(Err(self.failed("delete", name, &error))),
            }
        }
        for folder in folders {
            let path = self.root.join(folder);
            // Without the sync, a power cut could bring erased records back.
            first = first.and(sync_folder(&path).map_err(|it| self.failed("sync", folder, &it)));
            // The kernel removes only an empty folder, and an upload makes a lost one again.
            let mut below_root = path.ancestors().take_while(|it| *it != self.root);
            drop(below_root.try_for_each(fs::remove_dir));
        }
        first
    }

    /// Names come from manifests too, and none may lead out of the root.
    fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(io::Error::new(ErrorKind::InvalidInput, "no object can have this name"));
        }
        Ok(self.root.join(name))
    }

    fn failed(&self, verb: &str, name: &str, error: &io::Error) -> StoreError {
        StoreError::Failed(format!("cannot {verb} {}/{name}: {error}", self.root.display()))
    }
}

fn create_file(path: &Path, modes: Modes) -> io::Result<File> {
    let folder = path.parent().expect("a file is below the root");
    let create = || OpenOptions::new().write(true).create_new(true).mode(modes.file).open(path);
    let mut created = create();
    for _ in 0..FOLDER_ATTEMPTS_MAX {
        if !created.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            break;
        }
        created = create_folder(folder, modes).and_then(|()| create());
    }
    let file = created?;
    unless_fixed(file.set_permissions(Permissions::from_mode(modes.file)))?;
    Ok(file)
}

fn create_folder(path: &Path, modes: Modes) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    if !parent.try_exists()? {
        create_folder(parent, modes)?;
    }
    match DirBuilder::new().mode(modes.folder).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        other => other?,
    }
    unless_fixed(fs::set_permissions(path, Permissions::from_mode(modes.folder)))?;
    sync_folder(parent)
}

/// A folder that a deletion has removed meanwhile needs no sync.
fn sync_folder(path: &Path) -> io::Result<()> {
    if_present(File::open(path))?.map_or(Ok(()), |folder| folder.sync_all())
}

/// Some shares, such as SMB, take all modes from the mount's options, and refuse to change them.
fn unless_fixed(change: io::Result<()>) -> io::Result<()> {
    change.or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
