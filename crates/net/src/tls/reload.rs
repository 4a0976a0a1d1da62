//! Reads renewed certificates on a thread of its own. The files may be on a network file system that hangs, and
//! handshakes begin on Raft's thread.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use super::TlsError;
use super::config::{Configs, Stamp, TlsOptions};
use super::flaws::Warnings;

const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The contents of the files when they were last usable. Dropping this ends the thread.
pub(super) struct Reloaded(Arc<Mutex<Configs>>);

struct Reloader {
    options: TlsOptions,
    configs: Weak<Mutex<Configs>>,
    stamps: Vec<Stamp>,
    /// A reload must not repeat the warnings.
    warnings: Arc<Warnings>,
    /// Why files that have changed cannot be used.
    error: Option<String>,
}

impl Reloaded {
    /// Reads the files once on the caller's thread.
    pub fn start(options: &TlsOptions) -> Result<Reloaded, TlsError> {
        let (stamps, warnings) = (options.stamps(), Arc::default());
        let configs = Arc::new(Mutex::new(options.load(&warnings)?));
        let reloader = Reloader {
            options: options.clone(),
            configs: Arc::downgrade(&configs),
            stamps,
            warnings,
            error: None,
        };
        let (thread, span) = (
            std::thread::Builder::new().name("quorate-certs".to_owned()),
            tracing::Span::current(),
        );
        thread
            .spawn(move || span.in_scope(|| reloader.run()))
            .map_err(|error| {
                TlsError::Options(format!(
                    "cannot start the thread that reloads certificates: {error}"
                ))
            })?;
        Ok(Reloaded(configs))
    }

    pub fn configs(&self) -> Configs {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Reloader {
    fn run(mut self) {
        loop {
            std::thread::sleep(CHECK_EVERY);
            let Some(configs) = self.configs.upgrade() else {
                return;
            };
            self.check(&configs);
        }
    }

    fn check(&mut self, current: &Mutex<Configs>) {
        let stamps = self.options.stamps();
        if stamps == self.stamps {
            return;
        }
        match self.options.load(&self.warnings) {
            Ok(configs) => {
                *current.lock().unwrap_or_else(PoisonError::into_inner) = configs;
                (self.stamps, self.error) = (stamps, None);
                tracing::info!("reloaded the TLS certificates");
            }
            // The next check tries again: certificate and key may be replaced one after the other.
            Err(error) => {
                let error = error.to_string();
                if self.error.as_ref() != Some(&error) {
                    tracing::error!(%error, "cannot reload the TLS certificates: the previous ones stay in use");
                    self.error = Some(error);
                }
            }
        }
    }
}
