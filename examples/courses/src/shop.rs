//! One instance of the service. This file is all that a real site needs to use the cache.

use std::{sync::Arc, time::Duration};

use rondache_client::{
    Client,
    cache::{Cache, LoadOptions},
};

use crate::{
    Result,
    database::{Course, Database, Page},
};

/// The rule that the nodes start with. It leaves some of the database's connections for purchases.
pub(crate) const RULE: &str = "shop: LOADS 15";
const TTL: Duration = Duration::from_secs(300);

pub(crate) struct Shop {
    cache: Cache,
    database: Arc<Database>,
}

fn key_of(page: Page) -> String {
    match page {
        Page::Catalogue => "catalogue".to_owned(),
        Page::Course(id) => format!("course:{id}"),
        Page::Recommendations(id) => format!("recommendations:{id}"),
        Page::Library(customer) => format!("library:{customer}"),
    }
}

impl Shop {
    /// `loads_max` is this instance's share of the database. It also holds while no node is running.
    pub(crate) fn new(client: Client, database: Arc<Database>, loads_max: usize) -> Self {
        Self { cache: Cache::builder().prefix("shop:").loads_max(loads_max).build(client), database }
    }

    pub(crate) async fn page(&self, page: Page) -> Result<Vec<Course>> {
        let database = self.database.clone();
        Ok(self.cache.get_or_load(key_of(page), &LoadOptions::new(TTL), move || database.read(page)).await?)
    }

    /// A load that began before the purchase is not stored after it, on any instance.
    pub(crate) async fn buy(&self, customer: i32, course: i32) -> Result<()> {
        self.database.clone().buy(customer, course).await?;
        Ok(self.cache.invalidate_many([Page::Library(customer), Page::Course(course)].map(key_of)).await?)
    }

    /// For comparison: GET and SET of keys without a rule. If the cache fails, the database is asked.
    pub(crate) async fn page_without_shield(&self, page: Page) -> Result<Vec<Course>> {
        let (client, key) = (self.cache.backend(), key_of(page));
        if let Ok(Some(json)) = client.get::<Option<String>>(&key).await {
            return Ok(serde_json::from_str(&json)?);
        }
        let courses = self.database.clone().read(page).await?;
        let _ = client.set_for(&key, serde_json::to_string(&courses)?, TTL).await;
        Ok(courses)
    }

    pub(crate) async fn buy_without_shield(&self, customer: i32, course: i32) -> Result<()> {
        self.database.clone().buy(customer, course).await?;
        self.cache.backend().del([Page::Library(customer), Page::Course(course)].map(key_of)).await?;
        Ok(())
    }
}
