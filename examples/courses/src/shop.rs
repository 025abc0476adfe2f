//! One instance of the service. This file is all that a real site needs to use the cache.

use std::{fmt, sync::Arc, time::Duration};

use rondache_client::{
    Client,
    cache::{Cache, Table},
};

use crate::{
    Result,
    database::{Course, Database, Page},
};

/// The nodes' shield rule. It allows 15 concurrent loads, which leaves 5 of the database's connections for purchases.
pub(crate) const SHIELD_RULE: &str = "shop: LOADS 15 WAIT 800ms";
const TTL: Duration = Duration::from_secs(300);

pub(crate) struct Shop {
    pages: Table<Page, Vec<Course>>,
    /// A customer's library joins purchases and courses. A course's row cannot name these pages, so they have a tag.
    libraries: Table<Page, Vec<Course>>,
    client: Client,
    database: Arc<Database>,
}

/// The key of a page, such as `shop:Course(7)`.
impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl Shop {
    /// `loads_max` limits this instance's concurrent database reads. The limit applies even while the cache is down.
    pub(crate) fn new(client: Client, database: Arc<Database>, loads_max: usize) -> Self {
        let cache = Cache::builder().loads_max(loads_max).build(client.clone());
        let pages = cache.table("shop", TTL).loader_with(database.clone(), Database::read);
        let libraries = cache.table("shop", TTL).tags(|_| ["prices"]).loader_with(database.clone(), Database::read);
        Self { pages, libraries, client, database }
    }

    pub(crate) async fn page(&self, page: Page) -> Result<Vec<Course>> {
        Ok(if let Page::Library(_) = page { &self.libraries } else { &self.pages }.get(&page).await?)
    }

    /// Records a purchase and invalidates its pages. No instance can then cache a page that it loaded before the
    /// purchase.
    pub(crate) async fn buy(&self, customer: i32, course: i32) -> Result<()> {
        self.database.clone().buy(customer, course).await?;
        Ok(self.pages.invalidate_many(&[Page::Library(customer), Page::Course(course)]).await?)
    }

    /// Plain cache-aside with GET and SET, for comparison with the shield. Falls back on the database if the cache
    /// fails.
    pub(crate) async fn page_without_shield(&self, page: Page) -> Result<Vec<Course>> {
        if let Ok(Some(json)) = self.client.get::<Option<String>>(page.to_string()).await {
            return Ok(serde_json::from_str(&json)?);
        }
        let courses = self.database.clone().read(page).await?;
        let _ = self.client.set_for(page.to_string(), serde_json::to_string(&courses)?, TTL).await;
        Ok(courses)
    }

    pub(crate) async fn buy_without_shield(&self, customer: i32, course: i32) -> Result<()> {
        self.database.clone().buy(customer, course).await?;
        self.client.del([Page::Library(customer), Page::Course(course)].map(|page| page.to_string())).await?;
        Ok(())
    }
}
