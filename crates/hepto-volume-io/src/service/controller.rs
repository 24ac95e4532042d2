//! Runs the controller on a master, for as long as there is a Kubernetes client.

use std::sync::Mutex;

use hepto_base::sync::lock;
use hepto_config::Config;
use hepto_kube::storage::Storage;
use hepto_rpc::Members;
use hepto_service::{Job, Runtime};
use hepto_volume::keys::Keys;
use hepto_volume::status::Status;
use tokio::sync::watch;

use crate::controller;

pub struct Controller {
    settings: controller::Settings,
    runtime: Runtime,
    running: Mutex<Option<Running>>,
}

struct Running {
    storage: Storage,
    status: watch::Receiver<Option<Status>>,
    job: Job,
}

impl Controller {
    /// Returns `None` on an agent.
    pub fn new(config: &Config, members: Members, runtime: Runtime) -> Option<Controller> {
        let settings = controller::Settings {
            keys: Keys::of(config)?,
            recipient: config.snapshot.recipient.as_ref().map(ToString::to_string),
            members,
        };
        Some(Controller {
            settings,
            runtime,
            running: Mutex::new(None),
        })
    }

    /// Starts, restarts or stops the controller, unless it already runs with this client.
    pub fn set_storage(&self, storage: Option<Storage>) {
        let mut running = lock(&self.running);
        if let (Some(running), Some(storage)) = (&*running, &storage)
            && running.storage.is_same(storage)
        {
            return;
        }
        *running = None;
        *running = storage.map(|storage| self.start(storage));
    }

    fn start(&self, storage: Storage) -> Running {
        let (sender, status) = watch::channel(None);
        let settings = self.settings.clone();
        let client = storage.clone();
        let job = self
            .runtime
            .start_job(|| controller::run(settings, client, sender));
        Running {
            storage,
            status,
            job,
        }
    }

    /// Returns the state of the cluster's volumes, if it is known.
    pub fn status(&self) -> Option<Status> {
        lock(&self.running).as_ref()?.status.borrow().clone()
    }

    /// Whether it has panicked.
    pub fn has_failed(&self) -> bool {
        let running = lock(&self.running);
        running.as_ref().is_some_and(|run| run.job.is_finished())
    }
}
