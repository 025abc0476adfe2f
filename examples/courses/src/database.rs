//! The origin: PostgreSQL with 20 connections. Each read takes 50 ms, as if the tables were large.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio_postgres::{Client, Config, NoTls, Row, types::Type};

use crate::Result;

pub(crate) const POOL_SIZE: usize = 20;
/// The number of courses in schema.sql.
pub(crate) const COURSE_COUNT: i32 = 120;

/// Where PostgreSQL is. The site replaces the schema `rondache_courses` there.
#[derive(clap::Args)]
pub(crate) struct PostgresOptions {
    #[arg(long, env = "PGHOST")]
    pub(crate) pg_host: String,
    #[arg(long, env = "PGPORT", default_value_t = 5432)]
    pub(crate) pg_port: u16,
    #[arg(long, env = "PGUSER", default_value = "postgres")]
    pub(crate) pg_user: String,
    #[arg(long, env = "PGPASSWORD", default_value = "", hide_env_values = true)]
    pub(crate) pg_password: String,
    #[arg(long, env = "PGDATABASE", default_value = "postgres")]
    pub(crate) pg_database: String,
}

impl PostgresOptions {
    pub(crate) async fn connect(&self) -> Result<Client> {
        let mut config = Config::new();
        config.host(&self.pg_host).port(self.pg_port).dbname(&self.pg_database);
        config.user(&self.pg_user).password(&self.pg_password).options("-c search_path=rondache_courses");
        let (client, connection) = config.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Course {
    id: i32,
    title: String,
    price: i32,
    /// The number of students. Set only on the course's own page, so that a purchase does not change cached course
    /// lists.
    students: Option<i32>,
}

/// A part of the site that is cached as one value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Page {
    Catalogue,
    Course(i32),
    /// Other courses for those who look at this one.
    Recommendations(i32),
    /// The courses that this customer has bought.
    Library(i32),
}

pub(crate) struct Database {
    idle: Mutex<Vec<Client>>,
    /// One permit for each idle connection.
    permits: Semaphore,
    reads: AtomicU64,
    queue: AtomicU64,
    longest_queue: AtomicU64,
}

impl Database {
    /// Connects, and creates the tables.
    pub(crate) async fn create(address: &PostgresOptions) -> Result<Arc<Self>> {
        let mut idle = Vec::new();
        for _ in 0..POOL_SIZE {
            idle.push(address.connect().await?);
        }
        idle[0].batch_execute(include_str!("schema.sql")).await?;
        let idle = Mutex::new(idle);
        let permits = Semaphore::new(POOL_SIZE);
        Ok(Arc::new(Self { idle, permits, reads: 0.into(), queue: 0.into(), longest_queue: 0.into() }))
    }

    pub(crate) async fn read(self: Arc<Self>, page: Page) -> Result<Vec<Course>> {
        let (condition, number) = match page {
            Page::Catalogue => ("id <= $1", 8),
            Page::Course(id) => ("id = $1", id),
            Page::Recommendations(id) => (
                "id IN (SELECT b.id FROM courses a JOIN courses b USING (topic) WHERE a.id = $1 AND b.id <> $1 LIMIT 3)",
                id,
            ),
            Page::Library(customer) => ("id IN (SELECT course FROM purchases WHERE customer = $1)", customer),
        };

        self.reads.fetch_add(1, Relaxed);
        let select =
            format!("SELECT id, title, price, students FROM pg_sleep(0.05), courses WHERE {condition} ORDER BY id");
        let course = |row: &Row| {
            let students = matches!(page, Page::Course(_)).then(|| row.get(3));
            Course { id: row.get(0), title: row.get(1), price: row.get(2), students }
        };
        Ok(self.query(select, vec![number]).await?.iter().map(course).collect())
    }

    /// Does nothing if the customer has the course, or if there is no such course.
    pub(crate) async fn buy(self: Arc<Self>, customer: i32, course: i32) -> Result<()> {
        let statement = "WITH bought AS (
                INSERT INTO purchases SELECT $1, id FROM courses WHERE id = $2 ON CONFLICT DO NOTHING RETURNING course
            ) UPDATE courses SET students = students + 1 FROM bought WHERE id = course";
        self.query(statement.to_owned(), vec![customer, course]).await.map(drop)
    }

    /// Returns the number of reads since the last call, and the most queries that ran or waited at once in that time.
    pub(crate) fn take_reads_and_longest_queue(&self) -> (u64, u64) {
        (self.reads.swap(0, Relaxed), self.longest_queue.swap(self.queue.load(Relaxed), Relaxed))
    }

    async fn query(self: Arc<Self>, statement: String, numbers: Vec<i32>) -> Result<Vec<Row>> {
        // Spawn a task, so that the connection returns to the pool even if the caller is cancelled.
        let task = tokio::spawn(async move {
            self.longest_queue.fetch_max(self.queue.fetch_add(1, Relaxed) + 1, Relaxed);
            let _permit = self.permits.acquire().await?;
            let client = self.idle.lock().pop().ok_or("a permit without a connection")?;
            let parameters: Vec<_> = numbers.iter().map(|number| (number as _, Type::INT4)).collect();
            let rows = client.query_typed(&statement, &parameters).await;
            self.idle.lock().push(client);
            self.queue.fetch_sub(1, Relaxed);
            Ok(rows?)
        });
        task.await?
    }
}
