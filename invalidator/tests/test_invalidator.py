"""The invalidator between a real PostgreSQL and real nodes."""

import os
import re
import secrets
import unittest
from concurrent.futures import ThreadPoolExecutor

from pykit import ROOT, Cluster, wait_for
from races import Races
from stack import Invalidator, Postgres, Stack

TABLES = {"users": ["user:{id}"], "comments": ["post:{post_id}:comments"]}


class Case(unittest.TestCase):
    def setUp(self):
        self.stack = self.enterContext(Stack()).begin()
        self.sql = self.stack.sql
        self.cache = self.stack.cache
        self.sql(
            "CREATE TABLE users (id int PRIMARY KEY, name text)",
            "INSERT INTO users VALUES (7, 'Ann')",
            "CREATE TABLE comments (id int PRIMARY KEY, post_id int)",
            "INSERT INTO comments VALUES (1, 10)",
        )
        self.stack.configure(TABLES)

    def prepare(self, tables=TABLES, **settings):
        self.stack.configure(tables, **settings)
        self.stack.mend()
        return self.stack

    def assert_deletes(self, key, action, *arguments):
        self.cache("SET", key, "old")
        result = action(*arguments)
        wait_for(f"{key} is deleted", lambda: self.cache("EXISTS", key) == 0)
        return result

    def assert_refused(self, remedy, command="run", **variables):
        ended = self.stack.call(command, **variables)
        self.assertIn(remedy, ended.stderr)
        self.assertNotEqual(ended.returncode, 0)

    def test_example_of_the_guide(self):
        for line in re.findall("BEGIN; .*", self.stack.call("check").stdout):
            self.assertIn(line, (ROOT / "docs/postgresql.md").read_text())
        self.assertEqual(self.prepare().call("check").returncode, 0)

        invalidator = self.stack.start()
        self.cache("SET", "user:8", "unchanged")
        self.assert_deletes("user:7", self.sql, "UPDATE users SET name = 'Anna'")
        self.assert_deletes("post:99:comments", self.sql, "TRUNCATE comments", "CREATE TABLE unpublished ()")
        self.sql.await_confirmation()
        self.assertEqual((self.cache("GET", "user:8"), invalidator.metric("deletions_total")), (b"unchanged", 3))

        for name in re.findall(r"rondache_invalidator_(\w+)", (ROOT / "deploy/monitoring/alerts.yaml").read_text()):
            invalidator.metric(name)

        self.assert_refused("stop all instances", "drop-slot")
        invalidator.terminate()
        self.assertEqual(invalidator.wait(60), 0)
        wait_for("the slot is dropped", lambda: self.stack.call("drop-slot").stdout == "Dropped rondache_t1.\n")

    def test_dry_run_prints_old_and_new_keys_of_partitions_and_toasted_values(self):
        self.sql(
            "CREATE TABLE pages (id int PRIMARY KEY, path text) PARTITION BY LIST (id)",
            "CREATE TABLE reversed (path text, id int NOT NULL)",
            "ALTER TABLE reversed ALTER path SET STORAGE EXTERNAL",
            "ALTER TABLE pages ATTACH PARTITION reversed FOR VALUES IN (1, 2)",
            f"INSERT INTO pages VALUES (1, '{(long := 'x' * 5000)}')",
        )
        dry = Invalidator(self.prepare(TABLES | {"pages": ["page:{id}:{path}"]}), "dry-run").says("reading the WAL")
        self.cache("SET", "user:7", "old")

        self.sql(
            "UPDATE comments SET post_id = 11",
            "INSERT INTO comments VALUES (2, NULL)",
            "DELETE FROM users",
            "UPDATE pages SET id = 2",
            "CREATE TABLE late PARTITION OF pages DEFAULT; ALTER TABLE late REPLICA IDENTITY FULL;"
            "INSERT INTO pages VALUES (3, 'é')",
            "TRUNCATE reversed",
        )

        keys = re.findall('DEL "(.*)"', dry.says('INVALIDATE "page:"').log.read_text())
        self.assertEqual(
            keys, ["post:10:comments", "post:11:comments", "user:7", f"page:1:{long}", f"page:2:{long}", "page:3:é"]
        )
        self.assertEqual(self.cache("GET", "user:7"), b"old")

        dry.kill()
        wait_for("no slot is left", lambda: not self.sql("TABLE pg_replication_slots"))

    def test_mistake_ends_the_start_and_names_its_remedy(self):
        self.assert_refused("ALTER TABLE comments REPLICA IDENTITY FULL")

        self.prepare()
        self.assert_refused("Set PGPASSWORD", PGPASSWORD="wrong")

        self.cache("ACL", "SETUSER", "weak", "on", ">word", "~user:*", "+@all")
        self.stack.configure(TABLES, cache={"user": "weak"})
        self.assert_refused("NOPERM", REDISCLI_AUTH="word")
        self.assert_refused("WRONGPASS", REDISCLI_AUTH="wrong")

        self.sql('CREATE TABLE "User" (id int)')
        for tables, remedy in [
            ({"User": ["a:"]}, """Write '"User"' ="""),
            ({"users": ["a:{uid}"]}, "can use: id, name"),
        ]:
            self.stack.configure(tables)
            self.assert_refused(remedy)

        self.stack.configure(TABLES)
        for kept in ("user:session:", "us", "0-3"):
            self.cache("CONFIG", "SET", "keep", kept)
            self.assert_refused(f"`keep {kept}`")

        self.sql(
            "ALTER ROLE invalidator NOREPLICATION",
            "ALTER PUBLICATION rondache SET TABLE users WHERE (id > 9), comments",
        )
        self.sql.set("max_slot_wal_keep_size", "-1")
        self.sql.set("synchronous_standby_names", "*")
        self.assertIn("DROP TABLE ONLY users", self.stack.call("check").stdout)
        for remedy in ("ALTER ROLE", "allow-unbounded-log", "Commits could wait"):
            self.assert_refused(remedy)
        self.assertIsNone(self.sql("TABLE pg_replication_slots"))

    def test_script_of_the_check_harms_nothing(self):
        self.sql(
            'CREATE TABLE "order" (id int, shop int) PARTITION BY LIST (id)',
            "CREATE PUBLICATION rondache FOR TABLE users",
            'CREATE TABLE "x\nDROP TABLE users; --" PARTITION OF "order" DEFAULT',
        )
        self.stack.configure({"order": ["order:{shop}"]})

        for remedy, statement in [
            ("a primary key", 'ALTER TABLE "order" ADD PRIMARY KEY (id)'),
            ("another reader", "DROP PUBLICATION rondache"),
        ]:
            self.assert_refused(remedy)
            self.assertNotIn("ADD TABLE", self.stack.call("check").stdout)
            self.sql(statement)

        self.assertEqual(self.sql(self.stack.call("check").stdout, "SELECT name FROM users"), "Ann")
        self.assertEqual(self.stack.call("check").returncode, 0)

    def test_table_that_is_replaced_by_renaming_leaves_no_old_key(self):
        self.prepare()
        self.sql("CREATE TABLE other (LIKE users INCLUDING ALL)", "ALTER PUBLICATION rondache ADD TABLE other")
        swap = "ALTER TABLE users RENAME TO old; ALTER TABLE other RENAME TO users; ALTER TABLE old RENAME TO other"

        self.stack.start().kill()
        self.sql("DELETE FROM users", swap)
        self.assert_deletes("user:7", self.stack.start)

        self.sql.await_confirmation()
        self.assert_deletes("user:7", self.sql, swap)

    def make_certificates(self, alt_name):
        for name in ("server", "other"):
            self.sql.run(
                "openssl",
                "req",
                "-x509",
                "-newkey=ec",
                "-pkeyopt=ec_paramgen_curve:P-256",
                "-noenc",
                f"-subj=/CN={name}",
                f"-addext=subjectAltName={alt_name}",
                f"-keyout={name}.key",
                f"-out={name}.crt",
            )

    def test_cache_with_tls_and_a_password(self):
        # As in Kubernetes, the certificate has the name of the service, and not the addresses of the nodes.
        self.make_certificates("DNS:localhost")
        self.prepare()

        folder = self.sql.folder
        flags = [
            "--tls-listen=127.0.0.1:0",
            f"--tls-cert-file={folder}/server.crt",
            f"--tls-key-file={folder}/server.key",
            "--tls-auth-clients=no",
            "--requirepass=word",
            f"--cluster-secret={secrets.token_hex()}",
            "--threads=1",
        ]
        self.cache = self.stack.enter_context(Cluster(*flags)).add(2)[0].client()
        self.cache("AUTH", "word")

        nodes = [self.cache("CONFIG", "GET", "tls-listen")[1].decode().replace("127.0.0.1", "localhost")]
        self.stack.configure(TABLES, dict(nodes=nodes, ca_file=f"{folder}/other.crt"))
        self.assert_refused("certificate", "check", REDISCLI_AUTH="word")
        self.stack.configure(TABLES, dict(nodes=nodes, ca_file=f"{folder}/server.crt"))
        self.assert_refused("WRONGPASS", "check", REDISCLI_AUTH="wrong")

        self.stack.start(REDISCLI_AUTH="word")
        for id in range(10, 30):
            self.assert_deletes(f"user:{id}", self.sql, f"INSERT INTO users VALUES ({id})")
        self.assert_deletes("user:99", self.sql, "TRUNCATE users")

    def test_tls_verifies_the_server(self):
        self.make_certificates("IP:127.0.0.1")
        self.stack.configure(TABLES, ca_file=f"{self.sql.folder}/other.crt")
        self.assert_refused("it has no TLS")

        self.sql.set("ssl", "on")
        self.assert_refused("be signed by `ca-file`")

        self.prepare(ca_file=f"{self.sql.folder}/server.crt").start()
        self.assert_deletes("user:7", self.sql, "DELETE FROM users")
        self.assertTrue(self.sql("SELECT ssl FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)"))

    def test_commit_that_the_log_shows_early_is_deleted_again_when_it_is_visible(self):
        self.sql.set("synchronous_commit", "local")
        self.sql.set("synchronous_standby_names", "absent")
        invalidator = self.prepare().start()

        self.assert_deletes(
            "user:7", ThreadPoolExecutor().submit, self.sql, "SET synchronous_commit = on", "DELETE FROM users"
        )
        wait_for("the lag grows", lambda: invalidator.metric("lag_seconds") >= 3)
        self.assertEqual(self.sql("SELECT name FROM users"), "Ann")
        self.assert_deletes("user:7", self.sql.set, "synchronous_standby_names", "")

        self.sql.set("synchronous_standby_names", "*")
        invalidator.says("Commits could wait")
        wait_for("it has disconnected", lambda: not self.sql("TABLE pg_stat_replication"))

    def test_paused_standby_delays_the_confirmation_but_no_shutdown(self):
        standby = Postgres(self.stack, self.sql)
        first = self.prepare(standbys=[standby.host]).start()
        second = self.stack.start("standing by")
        standby("SELECT pg_wal_replay_pause()")
        wait_for("it has paused", lambda: standby("SELECT pg_get_wal_replay_pause_state()") == "paused")

        position = self.assert_deletes("user:7", self.sql, "DELETE FROM users", "SELECT pg_current_wal_flush_lsn()")
        wait_for("the lag grows", lambda: first.metric("lag_seconds") >= 3)
        self.assertFalse(self.sql.has_confirmed(position))
        self.assertEqual([first.metric("active"), second.metric("active")], [1, 0])

        self.assert_deletes("user:7", first.kill)
        self.assert_deletes("user:7", self.sql.control, "restart", "-mfast")
        self.assert_deletes("user:7", standby, "SELECT pg_wal_replay_resume()")
        self.assertEqual(second.metric("prefix_invalidations_total"), 0)

    def test_vanished_column_and_unpublished_table_are_loud_and_lose_no_change(self):
        invalidator = self.prepare().start()
        self.cache("SET", "post:10:comments", "old")

        self.sql("ALTER TABLE comments RENAME post_id TO post; DELETE FROM comments")
        self.assertEqual(invalidator.says("no column comments.post_id").metric("problems"), 1)

        self.sql("ALTER TABLE comments RENAME post TO post_id")
        wait_for("the prefix is invalidated", lambda: not self.cache("EXISTS", "post:10:comments"))

        self.sql("DROP PUBLICATION rondache", "DELETE FROM users")
        invalidator.says("CREATE PUBLICATION")
        self.assert_deletes("user:7", self.stack.mend)

    def test_new_timeline_invalidates_prefixes_even_across_a_crash(self):
        self.prepare().start().kill()
        (self.sql.folder / "standby.signal").touch()
        self.sql.control("restart")
        self.sql.control("promote")

        self.prepare(delay_ms=600_000).start("invalidated").kill()
        self.cache("SET", "session:1", "stays")

        self.assert_deletes("user:7", self.prepare().start)
        self.assertEqual(self.sql("SELECT array_agg(slot_name) FROM pg_replication_slots"), ["rondache_t2"])
        self.assertEqual(self.cache("GET", "session:1"), b"stays")

    def test_slot_that_has_lost_its_log_is_replaced(self):
        self.prepare().start().kill()
        for name in ("max_slot_wal_keep_size", "wal_keep_size"):
            self.sql.set(name, "0")

        steps = [
            "UPDATE users SET id = id",
            "SELECT pg_switch_wal()",
            "CHECKPOINT",
            "SELECT wal_status FROM pg_replication_slots",
        ]
        wait_for("the slot is lost", lambda: self.sql(*steps) == "lost")
        self.assert_deletes("user:99", self.stack.start)

    def test_generated_columns_and_a_locked_table_make_no_update_fail(self):
        self.sql(
            "ALTER TABLE comments ADD twice int GENERATED ALWAYS AS (2 * id) STORED",
            "CREATE TABLE bare (id int)",
            "CREATE TABLE shared (id int PRIMARY KEY, a int)",
            "CREATE PUBLICATION theirs FOR TABLE shared (id)",
        )
        with self.sql.connect() as reader:
            reader.execute("BEGIN; TABLE bare")
            self.prepare(TABLES | {"bare": ["bare:{id}"], "shared": ["shared:{a}"]})

        self.sql(*(f"UPDATE {table} SET id = id" for table in ("comments", "bare", "shared")))
        self.assert_refused("USING INDEX")

    def test_guard_belongs_to_a_superuser_and_keeps_update_working(self):
        self.sql(
            "CREATE TABLE pages (id int PRIMARY KEY) PARTITION BY LIST (id)",
            "CREATE TABLE one PARTITION OF pages FOR VALUES IN (1)",
            "CREATE FUNCTION rondache_guard() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
            "ALTER FUNCTION rondache_guard OWNER TO invalidator",
            "CREATE PUBLICATION theirs FOR TABLE users, comments",
        )
        self.prepare(TABLES | {"pages": ["page:{id}"]})
        self.assertEqual(
            self.sql("SELECT proowner::regrole::text FROM pg_proc WHERE proname = 'rondache_guard'"), "postgres"
        )

        for migration in [
            *(f"ALTER TABLE {table} ADD twice int GENERATED ALWAYS AS (2 * id) STORED" for table in TABLES),
            "ALTER TABLE users DROP CONSTRAINT users_pkey; ALTER TABLE users ADD PRIMARY KEY (id)",
            "SET session_replication_role = replica; ALTER TABLE pages DROP CONSTRAINT pages_pkey",
            "CREATE TABLE two PARTITION OF pages DEFAULT",
        ]:
            self.sql(migration, *(f"UPDATE {table} SET id = id" for table in [*TABLES, "pages"]))

    def test_dropped_table_in_a_closed_schema_stops_no_other(self):
        self.sql("CREATE SCHEMA closed CREATE TABLE pages (id int PRIMARY KEY)")
        invalidator = self.prepare(TABLES | {'"closed.pages"': ["page:{id}"]}).start()
        self.assert_deletes("page:1", self.sql, "INSERT INTO closed.pages VALUES (1)")

        self.sql("DROP TABLE closed.pages")
        invalidator.says("There is no table").says("reading the WAL", 2)
        self.assert_deletes("user:7", self.sql, "DELETE FROM users")

    def test_changes_of_the_publication_lose_no_row(self):
        first = self.prepare({"users": TABLES["users"]}).start()
        self.cache("MSET", "user:8", "unchanged", "post:10:comments", "old")

        self.prepare()
        first.kill()
        second = self.assert_deletes("post:10:comments", self.stack.start)
        self.assertEqual(self.cache("GET", "user:8"), b"unchanged")

        second.kill()
        self.sql("DROP PUBLICATION rondache", "DELETE FROM users")
        self.assert_deletes("user:7", self.prepare().start)

    def test_promoted_standby_is_followed_and_a_dead_seed_is_not_needed(self):
        standby = Postgres(self.stack, self.sql, max_slot_wal_keep_size=-1)
        seed = self.stack.cluster.add()[-1]
        left_behind = Postgres(self.stack, self.sql)
        self.prepare(hosts=[standby.host, self.sql.host, left_behind.host], cache=dict(nodes=[seed.address]))
        self.assertIn(f"on {standby.host} as on the primary", self.stack.call("check").stdout)

        invalidator = self.stack.start()
        self.stack.cluster.kill(seed)
        standby.control("promote")

        invalidator.says("reading the WAL", 2).says("not a standby of").says("would fill the disk")
        invalidator.says(f"{left_behind.host} is far behind")
        self.assert_deletes("user:7", standby, "DELETE FROM users")

    def test_problem_of_one_table_is_reported_and_stops_no_other(self):
        self.sql(
            "CREATE TABLE pages (id int PRIMARY KEY, path text) PARTITION BY LIST (id)",
            "CREATE TABLE one PARTITION OF pages DEFAULT",
        )
        self.prepare(TABLES | {"pages": ["page:{path}"]}).start().kill()
        self.sql("CREATE TABLE late PARTITION OF pages FOR VALUES IN (2)")
        self.enterContext(self.sql.connect()).execute("BEGIN; LOCK comments")

        invalidator = self.stack.start()
        node = self.stack.cluster.nodes[0]
        self.assert_deletes("user:7", self.sql, "DELETE FROM users")
        self.assertEqual(invalidator.metric("prefix_invalidations_total"), 0)

        self.assert_deletes("page:a", self.sql, "INSERT INTO pages VALUES (2, 'a')")
        wait_for("doctor shows it", lambda: re.search(r"(?s)old\s+values\s+of\s+pages.*s behind; 1 of", node.doctor()))

        invalidator.kill()
        self.cache("HEXPIRE", "rondache:invalidators", 80_000, "FIELDS", 1, "postgres/rondache")
        wait_for("doctor misses it", lambda: "gone silent" in node.doctor())

    def test_templates_convert_values_and_are_checked_against_the_cache(self):
        self.sql("ALTER TABLE users ADD seen timestamptz DEFAULT '2020-02-03 04:05Z'")
        self.cache("SET", ":1:user:7", "old")
        doubts = self.prepare({"users": ["user:{id}", "day:{name|lower}:{seen|day}"]}).call("check").stdout
        self.assertRegex(doubts, '(?s)has no rule.*but there is ":1:user:7"')

        invalidator = self.stack.start()
        self.assert_deletes("day:ann:2020-02-03", self.sql, "DELETE FROM users")
        self.sql.await_confirmation()

        counts = [
            invalidator.metric(f'template_{name}_total.*"{key}.*')
            for name in ("deletions", "keys_found")
            for key in ("user", "day")
        ]
        self.assertEqual(counts, [3, 3, 0, 1])

    def test_django_site_follows_an_update_in_psql(self):
        os.environ.update(
            PGHOST="127.0.0.1",
            PGPORT=str(self.sql.port),
            PGUSER="postgres",
            PGDATABASE="postgres",
            CACHE_URL=f"redis://127.0.0.1:{self.stack.cluster.add()[-1].port}/8",
        )
        import blog
        from django import db, test

        with db.connection.schema_editor() as editor:
            editor.create_model(blog.Author)
            editor.create_model(blog.Post)
        self.sql(
            "INSERT INTO blog_author VALUES (1, 'Ann')",
            "INSERT INTO blog_post (id, author_id, title, is_public) VALUES (1, 1, 'old', true)",
        )

        self.stack.configure({}, cache=dict(db=8))
        with (self.stack.folder / "invalidator.toml").open("a") as file:
            file.write((ROOT / "examples/django/tables.toml").read_text())
        self.stack.mend()
        self.stack.start()

        def pages():
            return "".join(test.Client().get(f"/{view.__name__}/1").text for view in blog.VIEWS)

        self.assertEqual(pages().count("old"), 8)

        self.sql.psql("UPDATE blog_author SET last_seen = now()")
        self.sql.await_confirmation()
        with db.connection.execute_wrapper(lambda *query: self.fail(f"not cached: {query}")):
            pages()

        for statement, word, count in [
            ("blog_post SET title = 'new'", "new", 8),
            ("blog_author SET name = 'Bob'", "Bob", 2),
        ]:
            self.sql.psql(f"UPDATE {statement}")
            self.sql.await_confirmation()
            self.assertEqual(pages().count(word), count)


class Racing(unittest.TestCase):
    def test_no_wrong_value_is_left_after_10_000_races_with_faults(self):
        races = Races(self.enterContext(Stack()))
        for fault in races.faults:
            races.run(1700, fault)
            wait_for(
                f"no value is wrong: {fault.__name__}",
                lambda: races.wrong("both") + races.wrong("pages") == 0,
                pause=0.3,
            )
            self.assertGreater(races.wrong("plain"), 100, fault.__name__)
