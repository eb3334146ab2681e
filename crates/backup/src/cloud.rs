//! An archive in a bucket of S3, Azure or Google Cloud Storage.
//!
//! Requests run on one runtime thread of this module, and callers wait on a channel. So any thread
//! may call, also one of another runtime.

use std::fmt;
use std::io::{self, Read};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt, PutPayload};
use quorate_core::backup::Bucket;
use tokio::runtime::{Builder, Runtime};

use crate::error::{Cause, Remote};
use crate::limits::{FETCHES_AT_ONCE, RESOLVER_THREADS};
use crate::{Access, Found, Store, StoreError, Upload};
use client::{Client, Objects};
use download::Download;
use upload::Multipart;

mod client;
mod download;
mod failure;
mod http;
mod upload;

/// The folder of one cluster in a bucket.
#[derive(Clone)]
pub(crate) struct Cloud(Arc<Shared>);

struct Shared {
    bucket: Bucket,
    /// The folder's path in the bucket.
    home: String,
    access: Access,
    /// `None` after a failure, so that the next request reads the credentials again.
    client: Mutex<Option<Arc<Client>>>,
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
        let client = Mutex::new(Some(Arc::new(Client::new(&bucket, &access)?)));
        Ok(Self(Arc::new(Shared { bucket, home, access, client })))
    }

    fn client(&self) -> MutexGuard<'_, Option<Arc<Client>>> {
        self.0.client.lock().unwrap_or_else(PoisonError::into_inner)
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
        let known = self.client().clone();
        let client = match known {
            Some(client) => client,
            None => {
                let new = Client::new(&self.0.bucket, &self.0.access)
                    .map_err(|e| Remote { cause: Cause::Denied, words: e.to_string() })?;
                Arc::clone(self.client().insert(Arc::new(new)))
            }
        };
        let path = Path::from(format!("{}/{name}", self.0.home));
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
            if !matches!(remote.cause, Cause::Absent | Cause::Exists) {
                *self.client() = None;
            }
            remote.into()
        })
    }

    fn call<T: Send + 'static, F>(
        &self,
        name: &str,
        request: impl FnOnce(Arc<dyn Objects>, Path) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.wait(self.start(name, request)?)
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
        let Bucket { provider, name: bucket, .. } = &self.0.bucket;
        let place = format!("{}://{bucket}/{}/{name}", provider.scheme(), self.0.home);
        place.trim_end_matches('/').to_owned()
    }

    fn reads_at_once(&self) -> usize {
        FETCHES_AT_ONCE
    }

    fn replace(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        let content = PutPayload::from(content.to_vec());
        let put = self.call(name, |objects, path| async move { objects.put(&path, content).await });
        put.map(drop).map_err(self.failed("write", name))
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Upload>, StoreError> {
        Ok(Box::new(Multipart::new(self.clone(), name)))
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, StoreError> {
        match Download::begin(self.clone(), name) {
            Ok(download) => Ok(Box::new(download)),
            Err(e) if is(&e, Cause::Absent) => {
                Err(StoreError::NotFound { place: self.place(name) })
            }
            Err(e) => Err(self.failed("read", name)(e)),
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<Found>, StoreError> {
        let listed: io::Result<Vec<ObjectMeta>> =
            self.call(folder, |objects, path| objects.list(Some(&path)).try_collect());
        let home = format!("{}/", self.0.home);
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
        match self.call(name, |objects, path| async move { objects.delete(&path).await }) {
            Err(e) if !is(&e, Cause::Absent) => Err(self.failed("remove", name)(e)),
            _ => Ok(()),
        }
    }
}

/// The library's own output would show credentials.
impl fmt::Debug for Cloud {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place(""))
    }
}
