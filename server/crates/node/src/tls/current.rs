//! The TLS configuration for new connections. It changes with the settings, and with the files that they name.

use std::{fs, os::unix::fs::MetadataExt, sync::Arc};

use parking_lot::Mutex;
use rondache_config::{settings::Settings, tls::TlsSettings};
use tokio_rustls::rustls::ServerConfig;

use super::certificates::{self, TlsError};

/// The configuration in force. It is empty if no port uses TLS.
#[derive(Debug, Default)]
pub struct CurrentTls(Mutex<Option<LoadedTlsConfig>>);

/// A TLS configuration, with the settings and files that it was built from.
#[derive(Debug)]
pub struct LoadedTlsConfig {
    config: Arc<ServerConfig>,
    expiry_s: Option<u64>,
    source: TlsSourceState,
}

/// Settings, and the state of the files that they name.
#[derive(Debug, PartialEq, Eq)]
struct TlsSourceState {
    settings: TlsSettings,
    files: Vec<Option<FileFingerprint>>,
}

/// A fingerprint that changes when a file is modified or replaced.
#[derive(Debug, PartialEq, Eq)]
struct FileFingerprint {
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl TlsSourceState {
    fn capture(settings: &TlsSettings) -> Self {
        let named = [&settings.cert_file, &settings.key_file, &settings.ca_cert_file, &settings.ca_cert_dir];
        let in_dir = certificates::files_in(&settings.ca_cert_dir).unwrap_or_default();
        let files = named.into_iter().chain(&in_dir).map(|path| FileFingerprint::of(path)).collect();
        Self { settings: settings.clone(), files }
    }
}

impl FileFingerprint {
    /// The fingerprint of the file at `path`. `None`: its metadata cannot be read.
    fn of(path: &str) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        Some(Self { inode: metadata.ino(), bytes: metadata.len(), changed })
    }
}

impl LoadedTlsConfig {
    /// Reads the files that the settings name. `None`: no port uses TLS.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub fn load(settings: &Settings) -> Result<Option<Self>, TlsError> {
        if !settings.needs_certificate() {
            return Ok(None);
        }
        // Fingerprint the files before reading them. A file that changes in between is then reloaded at the next check.
        let source = TlsSourceState::capture(&settings.tls);
        let config = Arc::new(certificates::build_server_config(&settings.tls)?);
        if let Some(warning) = certificates::own_certificate_warning(&settings.tls, &settings.cluster.advertise) {
            tracing::warn!("{warning}");
        }
        Ok(Some(Self { config, expiry_s: certificates::earliest_expiry_s(&settings.tls), source }))
    }
}

impl CurrentTls {
    /// Replaces the configuration. Open connections keep the old one.
    pub fn set(&self, loaded: Option<LoadedTlsConfig>) {
        *self.0.lock() = loaded;
    }

    /// The configuration for a new connection. `None`: no port uses TLS.
    pub fn config(&self) -> Option<Arc<ServerConfig>> {
        self.0.lock().as_ref().map(|loaded| loaded.config.clone())
    }

    /// The earliest expiry time in the current certificate chain (Unix time in s).
    pub fn expiry_s(&self) -> Option<u64> {
        self.0.lock().as_ref()?.expiry_s
    }

    /// Loads the configuration again if the settings or the files have changed. If they cannot be used, the previous
    /// configuration stays until the next change.
    ///
    /// A concurrent `CONFIG SET` may install a newer configuration, which must not be overwritten. So the current
    /// configuration is read before the settings, and is replaced only if it is still current.
    pub fn reload_if_changed(&self, settings: impl FnOnce() -> Arc<Settings>) {
        let Some(seen) = self.config() else { return };
        let is_seen = |loaded: &LoadedTlsConfig| Arc::ptr_eq(&loaded.config, &seen);
        let settings = settings();
        let source = TlsSourceState::capture(&settings.tls);
        if self.0.lock().as_ref().is_none_or(|loaded| loaded.source == source) {
            return;
        }

        let new = LoadedTlsConfig::load(&settings);
        let mut current = self.0.lock();
        let Some(loaded) = current.as_mut().filter(|loaded| is_seen(loaded)) else { return };
        match new {
            Ok(new) => {
                *current = new;
                drop(current);
                tracing::info!("the files for TLS have changed: new connections use them");
            }
            Err(error) => {
                loaded.source = source;
                drop(current);
                tracing::warn!("the changed files for TLS cannot be used, so the previous ones stay in force: {error}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_of_the_files_does_not_undo_a_newer_setting() {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
        let path = file.path().display().to_string();
        let mut old = Settings::default();
        old.tls.is_for_admin = true;
        old.tls.cert_file = path.clone();
        old.tls.key_file = path.clone();
        old.tls.ca_cert_file = path;
        let mut new = old.clone();
        new.tls.prefers_own_ciphers = true;

        let current = CurrentTls::default();
        current.set(LoadedTlsConfig::load(&old).unwrap());
        current.reload_if_changed(|| {
            current.set(LoadedTlsConfig::load(&new).unwrap());
            Arc::new(old)
        });
        assert!(current.config().unwrap().ignore_client_order);
    }
}
