//! Reports the calls that a cluster refuses: to the operator as obstacles, and to the client in the error.

use rondache_peers::{
    applications::{Application, Call},
    obstacles::{APPLICATION_CALLS_MIN, ObstacleCause, Sighting},
};
use rondache_request::error::CommandError;
use rondache_store::DATABASES;
use rondache_system::clock;

use super::Node;
use crate::session::Session;

/// The most distinct commands that are recorded per client and second. Repeats and further ones are skipped, because
/// recording takes a shared lock.
const REPORTS_PER_SECOND_MAX: usize = 32;

impl Node {
    /// Records that a cluster refuses a client's command in a database, or would refuse it. `call` may reveal the
    /// application.
    #[cold]
    pub fn record_cluster_incompatibility(
        &self,
        session: &mut Session,
        db: usize,
        name: &str,
        cause: ObstacleCause,
        call: Option<&Call<'_>>,
    ) {
        if !passes_rate_limit(session, db, name, cause) {
            return;
        }

        let cause = if self.is_whole(db) { cause.max(ObstacleCause::NeedsOneNode) } else { cause };
        let application = call.filter(|_| cause < ObstacleCause::NeedsOneNode).and_then(Application::of_refused_call);
        // Upper-case command names only. A script's name is recognised by the space in it.
        let name = if name.contains(' ') { name.to_owned() } else { name.to_ascii_uppercase() };
        self.record_sighting(session, db, &name, cause, application);
    }

    /// Records a script that a cluster would run, if it reveals a library whose later scripts a cluster may refuse.
    #[cold]
    pub fn record_application_at_risk(&self, session: &Session, call: &Call<'_>) {
        if let Some(application) = Application::at_risk(call).filter(|_| !self.is_whole(session.db)) {
            self.record_sighting(session, session.db, "a script", ObstacleCause::SeveralSlots, Some(application));
        }
    }

    /// Records a library's probe for a cluster that its user may not send. Returns whether it must get the cluster's
    /// refusal: from any other error the library concludes that this is a single server.
    #[cold]
    pub fn record_denied_probe(&self, session: &Session, call: &Call<'_>) -> bool {
        let Some(application) = Application::of_probe(call).filter(|_| !self.is_whole(session.db)) else {
            return false;
        };

        self.record_sighting(session, session.db, "a script", ObstacleCause::SeveralSlots, Some(application));
        !self.cluster.routing.is_alone()
    }

    /// Puts the remedy of the call's application into the cluster's refusal, if the application is known.
    #[cold]
    pub fn explain_refusal(&self, refusal: CommandError, call: &Call<'_>) -> CommandError {
        match Application::of_refused_call(call) {
            Some(application) => application.explain(refusal, self.first_whole_db()),
            None => refusal,
        }
    }

    fn record_sighting(
        &self,
        session: &Session,
        db: usize,
        name: &str,
        cause: ObstacleCause,
        application: Option<&'static Application>,
    ) {
        let (addr, client) = session.client_addr_and_name();
        let host = addr.rsplit_once(':').map_or("", |(host, _)| host);
        let client = if client.is_empty() { session.client.facts().lib_name.clone() } else { client };

        let sighting =
            Sighting { db, name, cause, client: &client, host, application, whole_db: self.first_whole_db() };
        self.cluster.problems.obstacles.record(&sighting, !self.cluster.routing.is_alone());
    }

    fn is_whole(&self, db: usize) -> bool {
        self.store.database(db).whole_slot().is_some()
    }

    fn first_whole_db(&self) -> Option<usize> {
        (0..DATABASES).find(|db| self.is_whole(*db))
    }
}

/// Counts a client's call, and returns whether to record it.
fn passes_rate_limit(session: &mut Session, db: usize, name: &str, cause: ObstacleCause) -> bool {
    let (second, noted, calls) = &mut session.obstacles;
    let now_s = clock::boot_time().as_secs();
    if std::mem::replace(second, now_s) != now_s {
        noted.clear();
        *calls = 0;
    }

    // The first calls of each second all count, so that a short burst tells an application from a person.
    *calls = calls.saturating_add((cause != ObstacleCause::Isolation).into());
    let counts = cause != ObstacleCause::Isolation && *calls <= APPLICATION_CALLS_MIN;

    let hash = xxhash_rust::xxh3::xxh3_64_with_seed(name.as_bytes(), (db << 8 | cause as usize) as u64);
    if noted.contains(&hash) && !counts || noted.len() == REPORTS_PER_SECOND_MAX {
        return false;
    }
    noted.push(hash);
    true
}
