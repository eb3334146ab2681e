//! An archive in a bucket of S3, Azure or Google Cloud Storage.
//!
//! Requests run on one runtime thread of this module, and callers wait on a channel. So any thread
//! may call, also one of another runtime.

use std::fmt;
use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt, PutPayload};
use quorate_core::backup::Bucket;
use tokio::runtime::{Builder, Runtime};

use crate::error::{Cause, Remote};
use crate::limits::{FETCHES_AT_ONCE, OUTAGE_BRIEF, RESOLVER_THREADS};
use crate::patience::PASSING;
use crate::{Access, Found, Patience, Store, StoreError, Upload};
use client::{Client, Objects};
use download::Download;
use ranges::Ranges;
use upload::Multipart;

mod client;
mod download;
mod failure;
mod http;
mod ranges;
mod request_body;
mod upload;

/// Failures that other settings may avoid.
const REJECTIONS: [Cause; 4] = [Cause::Denied, Cause::Expired, Cause::NoChecksum, Cause::Rejected];

/// The folder of one cluster in a bucket.
#[derive(Clone)]
pub(crate) struct Cloud {
    shared: Arc<Shared>,
    /// That of a backup or restore.
    patience: Option<Patience>,
}

struct Shared {
    bucket: Bucket,
    /// The folder's path in the bucket.
    home: String,
    access: Access,
    /// `None` after a failure, so that the next request reads the credentials again.
    client: Mutex<Option<Arc<Client>>>,
    /// Whether the bucket has rejected an upload without a checksum.
    needs_checksum: AtomicBool,
}

/// A request under way.
struct Pending<T> {
    client: Arc<Client>,
    answer: Receiver<object_store::Result<T>>,
}

impl Cloud {
    /// Reads the credentials. Sends no request.
    pub(crate) fn new(bucket: Bucket, cluster: &str, access: Access) -> Result<Self, StoreError> {
        let home = format!("{}/{cluster}", bucket.prefix).trim_start_matches('/').to_owned();
        let client = Mutex::new(Some(Arc::new(Client::new(&bucket, &access, false)?)));
        let shared =
            Shared { bucket, home, access, client, needs_checksum: AtomicBool::new(false) };
        Ok(Self { shared: Arc::new(shared), patience: None })
    }

    fn client(&self) -> MutexGuard<'_, Option<Arc<Client>>> {
        self.shared.client.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The client for the next request.
    fn current(&self) -> io::Result<Arc<Client>> {
        if let Some(client) = self.client().clone() {
            return Ok(client);
        }
        let Shared { bucket, access, needs_checksum, .. } = &*self.shared;
        let new = Client::new(bucket, access, needs_checksum.load(Ordering::Relaxed))
            .map_err(|e| Remote { cause: Cause::Denied, words: e.to_string() })?;
        Ok(Arc::clone(self.client().insert(Arc::new(new))))
    }

    /// Starts a request about an object or folder.
    fn start<T: Send + 'static, F>(
        &self,
        name: &str,
        request: impl FnOnce(Arc<dyn Objects>, Path) -> F,
    ) -> io::Result<Pending<T>>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let client = self.current()?;
        let path = Path::from(format!("{}/{name}", self.shared.home));
        let request = request(Arc::clone(&client.objects), path);
        let (done, answer) = sync_channel(1);
        runtime()?.spawn(async move { drop(done.send(request.await)) });
        Ok(Pending { client, answer })
    }

    /// Waits for the answer. The HTTP client's time limits end every request.
    fn wait<T>(&self, Pending { client, answer }: Pending<T>) -> io::Result<T> {
        let answer = answer.recv().map_err(|_| Remote {
            cause: Cause::Rejected,
            words: "Quorate could not build the request".to_owned(),
        })?;
        answer.map_err(|error| {
            let remote = failure::describe(&error, &client.secrets);
            if remote.cause == Cause::NoChecksum {
                self.shared.needs_checksum.store(true, Ordering::Relaxed);
            }
            if !matches!(remote.cause, Cause::Absent | Cause::Exists) {
                *self.client() = None;
            }
            remote.into()
        })
    }

    /// Sends a request and waits for the answer. A backup or restore also waits out errors.
    fn call<T: Send + 'static, F>(
        &self,
        name: &str,
        request: impl FnOnce(Arc<dyn Objects>, Path) -> F + Clone,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        match &self.patience {
            Some(patience) => patience.repeat(&PASSING, || self.call_once(name, request.clone())),
            None => self.call_once(name, request),
        }
    }

    /// Repeats a request in the middle of an object. Without a transfer's patience it waits only
    /// briefly, and only for these causes.
    fn patiently<T>(&self, causes: &[Cause], work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        match &self.patience {
            Some(patience) => patience.repeat(&PASSING, work),
            None => Patience::new(OUTAGE_BRIEF, |_| {}).repeat(causes, work),
        }
    }

    fn call_once<T: Send + 'static, F>(
        &self,
        name: &str,
        request: impl FnOnce(Arc<dyn Objects>, Path) -> F + Clone,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.wait_or_repeat(self.start(name, request.clone())?, || self.start(name, request))
    }

    /// Waits for the answer. A rejected request is repeated once if the settings have changed since,
    /// as when `archive.env` has a new token.
    fn wait_or_repeat<T>(
        &self,
        pending: Pending<T>,
        repeat: impl FnOnce() -> io::Result<Pending<T>>,
    ) -> io::Result<T> {
        let used = Arc::clone(&pending.client);
        let is_outdated = || self.current().is_ok_and(|new| new.variables != used.variables);
        match self.wait(pending) {
            Err(e) if REJECTIONS.iter().any(|cause| is(&e, *cause)) && is_outdated() => {
                self.wait(repeat()?)
            }
            answer => answer,
        }
    }

    fn download(&self, name: &str, offset: u64) -> Result<Download, StoreError> {
        Download::begin(self.clone(), name, offset).map_err(|e| match is(&e, Cause::Absent) {
            true => StoreError::NotFound { place: self.place(name) },
            false => self.failed("read", name)(e),
        })
    }

    fn failed(&self, action: &'static str, name: &str) -> impl FnOnce(io::Error) -> StoreError {
        let place = self.place(name);
        move |source| StoreError::Io { action, place, source }
    }
}

fn runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime);
    }
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).max_blocking_threads(RESOLVER_THREADS).thread_name("archive-http");
    let mut new = Some(builder.enable_all().build()?);
    let runtime = RUNTIME.get_or_init(|| new.take().expect("this closure runs once"));
    // Another thread was faster. A plain drop would panic on a thread of another runtime.
    if let Some(unused) = new {
        unused.shutdown_background();
    }
    Ok(runtime)
}

/// Whether the store reported this cause.
fn is(error: &io::Error, cause: Cause) -> bool {
    Remote::of(error).is_some_and(|remote| remote.cause == cause)
}

impl Store for Cloud {
    fn place(&self, name: &str) -> String {
        let Bucket { provider, name: bucket, .. } = &self.shared.bucket;
        let place = format!("{}://{bucket}/{}/{name}", provider.scheme(), self.shared.home);
        place.trim_end_matches('/').to_owned()
    }

    fn rewrite_pause(&self) -> std::time::Duration {
        crate::limits::BUCKET_REWRITE_PAUSE
    }

    fn reads_at_once(&self) -> usize {
        FETCHES_AT_ONCE
    }

    fn patient(&self, patience: &Patience) -> Option<Arc<dyn Store>> {
        Some(Arc::new(Self { patience: Some(patience.clone()), ..self.clone() }))
    }

    fn replace(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        let content = PutPayload::from(content.to_vec());
        let put = self.call(name, |objects, path| async move { objects.put(&path, content).await });
        put.map(drop).map_err(self.failed("write", name))
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Upload>, StoreError> {
        self.upload_of(name, 0)
    }

    fn upload_of(&self, name: &str, bytes: u64) -> Result<Box<dyn Upload>, StoreError> {
        Ok(Box::new(Multipart::new(self.clone(), name, bytes)))
    }

    fn object_bytes_max(&self) -> u64 {
        upload::ANNOUNCED_BYTES_MAX
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, StoreError> {
        Ok(Box::new(self.download(name, 0)?))
    }

    fn read_from(&self, name: &str, offset: u64) -> Result<Box<dyn Read + Send>, StoreError> {
        Ok(Box::new(Ranges::new(self.download(name, offset)?)))
    }

    fn list(&self, folder: &str) -> Result<Vec<Found>, StoreError> {
        let listed: io::Result<Vec<ObjectMeta>> =
            self.call(folder, |objects, path| objects.list(Some(&path)).try_collect());
        let home = format!("{}/", self.shared.home);
        let found = |meta: ObjectMeta| {
            let name = meta.location.as_ref().strip_prefix(&home)?.to_owned();
            let modified = meta.last_modified.timestamp_millis().try_into().unwrap_or(0);
            Some(Found { name, bytes: meta.size, modified })
        };
        let listed = listed.map_err(self.failed("list", folder))?;
        let mut found: Vec<Found> = listed.into_iter().filter_map(found).collect();
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn names(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let listed = self.call(folder, |objects, path| async move {
            objects.list_with_delimiter(Some(&path)).await
        });
        let listed = listed.map_err(self.failed("list", folder))?;
        let folders = listed.common_prefixes.iter().filter_map(Path::filename);
        let files = listed.objects.iter().filter_map(|meta| meta.location.filename());
        let mut names: Vec<String> =
            folders.map(|name| format!("{name}/")).chain(files.map(str::to_owned)).collect();
        names.sort();
        Ok(names)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.remove_one_of(&[name])
    }

    /// Looks first, because a versioned bucket adds a delete marker also for a name without an object.
    fn remove_one_of(&self, names: &[&str]) -> Result<(), StoreError> {
        for name in names {
            let look = self.start(name, |objects, path| async move { objects.head(&path).await });
            let look = look.and_then(|look| self.wait(look));
            // After another failure, the removal's answer has the better message.
            if look.as_ref().is_err_and(|e| is(e, Cause::Absent)) {
                continue;
            }
            match self.call(name, |objects, path| async move { objects.delete(&path).await }) {
                Err(e) if !is(&e, Cause::Absent) => return Err(self.failed("remove", name)(e)),
                _ if look.is_ok() => break,
                _ => {}
            }
        }
        Ok(())
    }
}

/// The library's own output would show credentials.
impl fmt::Debug for Cloud {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place(""))
    }
}
