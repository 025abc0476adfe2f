//! What happens to the shop: visitors, the incidents behind the page's buttons, and the figures of the plot.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rondache_client::Client;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Mutex as AsyncMutex, Semaphore},
    task::JoinSet,
    time::{interval, sleep},
};

use crate::{
    Result,
    database::{COURSE_COUNT, Course, Database, POOL_SIZE, Page},
    nodes::Nodes,
    shop::Shop,
};

/// Instances of the service. Each has its own client, as if it were a process behind a load balancer.
const INSTANCES: usize = 4;
/// Further visitors are turned away while this many wait for their pages.
const VISITORS_MAX: usize = 5000;
const SAMPLES_PER_SECOND: u32 = 4;
const SAMPLES_MAX: usize = 60 * SAMPLES_PER_SECOND as usize;
const COURSE_ON_SALE: i32 = 1;

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Incident {
    ShieldOn,
    ShieldOff,
    ExpireEverything,
    KillANode,
    RestartTheCache,
    FlashSale,
}

/// Traffic counts for one period.
#[derive(Clone, Copy, Default, Serialize)]
pub(crate) struct TrafficStats {
    queries: u64,
    longest_queue: u64,
    pages: u64,
    failures: u64,
    is_shielded: bool,
    /// The incident that began during the period of these counts.
    incident: Option<Incident>,
}

#[derive(Default)]
struct TrafficHistory {
    samples: VecDeque<TrafficStats>,
    /// The sample that is not complete yet.
    present: TrafficStats,
    since_incident: TrafficStats,
}

pub(crate) struct Stage {
    shops: Vec<Shop>,
    database: Arc<Database>,
    client: Client,
    /// Locked for a whole incident, so that there is one at a time.
    nodes: AsyncMutex<Nodes>,
    is_shielded: AtomicBool,
    has_sale: AtomicBool,
    requests: AtomicU64,
    record: Mutex<TrafficHistory>,
}

impl Stage {
    /// Starts the visitors, who request `rate` pages a second.
    pub(crate) async fn start(nodes: Nodes, database: Arc<Database>, rate: u32) -> Result<Arc<Self>> {
        let shop = |_| Ok(Shop::new(nodes.client()?, database.clone(), POOL_SIZE / INSTANCES));
        let stage = Arc::new(Self {
            shops: (0..INSTANCES).map(shop).collect::<Result<_>>()?,
            database,
            client: nodes.client()?,
            nodes: nodes.into(),
            is_shielded: true.into(),
            has_sale: false.into(),
            requests: 0.into(),
            record: Mutex::default(),
        });

        stage.read_all_pages().await?;
        tokio::spawn(stage.clone().send_visitors(rate));
        tokio::spawn(stage.clone().take_samples());
        Ok(stage)
    }

    fn next_shop(&self) -> &Shop {
        &self.shops[self.requests.fetch_add(1, Relaxed) as usize % INSTANCES]
    }

    pub(crate) async fn page(&self, page: Page) -> Result<Vec<Course>> {
        match self.is_shielded.load(Relaxed) {
            true => self.next_shop().page(page).await,
            false => self.next_shop().page_without_shield(page).await,
        }
    }

    pub(crate) async fn buy(&self, customer: i32, course: i32) -> Result<()> {
        match self.is_shielded.load(Relaxed) {
            true => self.next_shop().buy(customer, course).await,
            false => self.next_shop().buy_without_shield(customer, course).await,
        }
    }

    /// Returns the samples of the last minute.
    pub(crate) fn samples(&self) -> VecDeque<TrafficStats> {
        self.record.lock().samples.clone()
    }

    /// Runs an incident. Returns the traffic from its start until the cache is full again.
    pub(crate) async fn run_incident(self: Arc<Self>, incident: Incident) -> Result<TrafficStats> {
        let mut nodes = self.nodes.try_lock().map_err(|_| "another incident is under way")?;
        self.update_stats(|figures| figures.incident = Some(incident));
        self.record.lock().since_incident = TrafficStats::default();

        match incident {
            Incident::ShieldOn | Incident::ShieldOff => {
                // Flush first: the two modes use different keys, and purchases have invalidated only those of the
                // active mode.
                self.client.flushall().await?;
                self.is_shielded.store(matches!(incident, Incident::ShieldOn), Relaxed);
            }
            Incident::ExpireEverything => self.client.flushall().await?,
            Incident::KillANode | Incident::RestartTheCache => {
                nodes.kill_all_but(if matches!(incident, Incident::KillANode) { 2 } else { 0 }).await?;
                sleep(Duration::from_secs(1)).await;
                nodes.start().await?;
            }
            Incident::FlashSale => {
                self.has_sale.store(true, Relaxed);
                let sold = self.run_flash_sale().await;
                self.has_sale.store(false, Relaxed);
                sold?;
            }
        }

        sleep(Duration::from_secs(1)).await;
        self.read_all_pages().await?;
        self.collect_database_stats();
        Ok(self.record.lock().since_incident)
    }

    /// Buys the course on sale ten times. Each purchase invalidates the page that all visitors are reading.
    async fn run_flash_sale(&self) -> Result<()> {
        for _ in 0..10 {
            self.buy(fastrand::i32(1000..), COURSE_ON_SALE).await?;
            sleep(Duration::from_millis(250)).await;
        }
        Ok(())
    }

    /// Loads the pages that no visitor has requested yet, so that each incident begins with a full cache.
    async fn read_all_pages(self: &Arc<Self>) -> Result<()> {
        let pages: Vec<Page> =
            (1..=COURSE_COUNT).flat_map(|id| [Page::Course(id), Page::Recommendations(id)]).collect();
        for some in pages.chunks(POOL_SIZE / 2) {
            let mut reads = JoinSet::new();
            for &page in some {
                let stage = self.clone();
                reads.spawn(async move { stage.page(page).await.map(drop) });
            }
            reads.join_all().await.into_iter().collect::<Result<()>>()?;
        }
        Ok(())
    }

    /// Visitors arrive at a steady rate, however slow the site is.
    async fn send_visitors(self: Arc<Self>, rate: u32) {
        let mut arrivals = interval(Duration::from_secs(1) / rate);
        let room = Arc::new(Semaphore::new(VISITORS_MAX));
        loop {
            arrivals.tick().await;

            // A few courses get most of the visits.
            let id = 1 + (fastrand::f64().powi(4) * f64::from(COURSE_COUNT)) as i32;
            let page = match fastrand::u8(..3) {
                _ if self.has_sale.load(Relaxed) => Page::Course(COURSE_ON_SALE),
                0 => Page::Catalogue,
                1 => Page::Course(id),
                _ => Page::Recommendations(id),
            };

            let stage = self.clone();
            let place = room.clone().try_acquire_owned();
            tokio::spawn(async move {
                match place.is_ok() && stage.page(page).await.is_ok() {
                    true => stage.update_stats(|figures| figures.pages += 1),
                    false => stage.update_stats(|figures| figures.failures += 1),
                }
            });
        }
    }

    fn update_stats(&self, change: impl Fn(&mut TrafficStats)) {
        let mut record = self.record.lock();
        change(&mut record.present);
        change(&mut record.since_incident);
    }

    fn collect_database_stats(&self) {
        let (queries, queue) = self.database.take_reads_and_longest_queue();
        self.update_stats(|figures| {
            figures.queries += queries;
            figures.longest_queue = figures.longest_queue.max(queue);
            figures.is_shielded = self.is_shielded.load(Relaxed);
        });
    }

    async fn take_samples(self: Arc<Self>) {
        let mut ticks = interval(Duration::from_secs(1) / SAMPLES_PER_SECOND);
        // Discard the counts of the cache's warm-up, which would distort the first sample.
        self.database.take_reads_and_longest_queue();
        loop {
            ticks.tick().await;
            self.collect_database_stats();
            let TrafficHistory { samples, present, .. } = &mut *self.record.lock();
            samples.push_back(std::mem::take(present));
            if samples.len() > SAMPLES_MAX {
                samples.pop_front();
            }
        }
    }
}
